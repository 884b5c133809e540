{{- $name := include "stratavore.name" . -}}
{{- $container := dict "root" . "values" .Values.hosts "image" .Values.hosts.image "writable" true -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-host
  labels: {{- include "stratavore.labels" (list . "host") | nindent 4 }}
spec:
  serviceName: {{ $name }}-host
  replicas: {{ .Values.hosts.count }}
  podManagementPolicy: Parallel
  # A new pod ends the host's runners, so a person chooses the moment.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {{- include "stratavore.selector" (list . "host") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "stratavore.labels" (list . "host") | nindent 8 }}
    spec:
      {{- include "stratavore.pod" (list . .Values.hosts) | nindent 6 }}
      {{- if (.Values.hosts.sandboxes).enabled }}
      {{- if semverCompare "<1.33.0-0" .Capabilities.KubeVersion.Version }}
      {{- fail "hosts.sandboxes needs Kubernetes 1.33, since older ones ignore a pod's user namespace by default; next: upgrade Kubernetes, or set hosts.sandboxes.enabled=false" }}
      {{- end }}
      # Kubernetes unmasks /proc only in a pod with a user namespace.
      hostUsers: false
      {{- end }}
      # Sessions run here, and must not reach the Secrets.
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 70
      initContainers:
        # Only this container sees the tokens, and it has ended before a session starts.
        - name: join
          args: [join, host]
          {{- include "stratavore.container" $container | nindent 10 }}
          env:
            {{- include "stratavore.env" . | nindent 12 }}
            - {name: FARM_SLOTS, value: {{ int .Values.hosts.slots | quote }}}
            # Sessions can write the home directory, where programs look for their settings.
            - {name: HOME, value: /}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tokens, mountPath: /boxes/hosts, readOnly: true}
      containers:
        - name: host
          args: [host]
          {{- include "stratavore.container" (merge (dict "sandboxes" .Values.hosts.sandboxes) $container) | nindent 10 }}
          env: {{- include "stratavore.env" . | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: config, mountPath: /etc/stratavore, readOnly: true}
          # No liveness probe: it would end the runners, and the container restarts its agent by itself.
          readinessProbe:
            exec: {command: [stratavore-start, health, host]}
            timeoutSeconds: 10
      volumes:
        - {name: tokens, secret: {secretName: {{ $name }}-hosts, defaultMode: 288}} # 0440
        - {name: config, configMap: {name: {{ $name }}-config}}
  volumeClaimTemplates: {{- include "stratavore.claim" .Values.hosts.storage | nindent 4 }}
