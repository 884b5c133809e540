{{- $name := include "stratavore.name" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-node
  labels: {{- include "stratavore.labels" (list . "node") | nindent 4 }}
spec:
  serviceName: {{ $name }}-node
  replicas: {{ .Values.nodes.count }}
  # A node is ready only with a leader, so after a full stop the first cannot become ready alone.
  podManagementPolicy: Parallel
  # Another DNS cache can give a replaced pod's old address for 30 s more. Stopping the next node by then would cost the quorum.
  minReadySeconds: 35
  selector:
    matchLabels: {{- include "stratavore.selector" (list . "node") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "stratavore.labels" (list . "node") | nindent 8 }}
      annotations:
        checksum/config: {{ toYaml .Values.config | sha256sum | quote }}
    spec:
      {{- include "stratavore.pod" (list . .Values.nodes) | nindent 6 }}
      serviceAccountName: {{ $name }}-node
      terminationGracePeriodSeconds: 30
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "stratavore.selector" (list . "node") | nindent 20 }}
      # Joining has its own container, so that no probe ends a node that waits for its token.
      initContainers:
        - name: join
          args: [join, node]
          {{- include "stratavore.nodeContainer" . | nindent 10 }}
      containers:
        - name: node
          args: [node]
          {{- include "stratavore.nodeContainer" . | nindent 10 }}
          ports:
            - {name: grpc, containerPort: 50051}
            - {name: quic, containerPort: 50052, protocol: UDP}
            - {name: quic-tcp, containerPort: 50052, protocol: TCP}
            - {name: raft, containerPort: 50053}
            - {name: join, containerPort: 50054}
          # Commands, because the port of the probes also has the metrics, and stays on loopback where sessions cannot read it.
          startupProbe:
            exec: {command: [stratavore-start, alive]}
            periodSeconds: 5
            timeoutSeconds: 10
            failureThreshold: 120
          livenessProbe:
            exec: {command: [stratavore-start, alive]}
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            exec: {command: [stratavore-start, health, node]}
            timeoutSeconds: 10
      volumes:
        - {name: tmp, emptyDir: {}}
        - {name: config, configMap: {name: {{ $name }}-config}}
  volumeClaimTemplates: {{- include "stratavore.claim" .Values.nodes.storage | nindent 4 }}
{{- if gt (int .Values.nodes.count) 1 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}-node
  labels: {{- include "stratavore.labels" (list . "node") | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "stratavore.selector" (list . "node") | nindent 6 }}
{{- end }}

{{- define "stratavore.nodeContainer" -}}
{{ include "stratavore.container" (dict "root" . "values" .Values.nodes) }}
env:
  {{- include "stratavore.env" . | nindent 2 }}
  - {name: FARM_SECRETS, value: {{ include "stratavore.name" . | quote }}}
  - {name: FARM_IPS, valueFrom: {fieldRef: {fieldPath: status.podIPs}}}
  - {name: STRATAVORE_DAEMON__LISTEN, value: {{ quote .Values.nodes.listen }}}
{{- with .Values.nodes.envFromSecret }}
envFrom:
  - secretRef: {name: {{ quote . }}}
{{- end }}
volumeMounts:
  - {name: data, mountPath: /data}
  - {name: tmp, mountPath: /tmp}
  - {name: config, mountPath: /etc/stratavore, readOnly: true}
{{- end }}
