{{- $name := include "stratavore.name" . -}}
{{- $endpoints := list -}}
{{- range splitList " " (include "stratavore.members" (list . "node")) -}}
{{- $endpoints = append $endpoints (printf "%s.%s:50051" . (include "stratavore.domain" $)) -}}
{{- end -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-admin
  labels: {{- include "stratavore.labels" (list . "admin") | nindent 4 }}
spec:
  replicas: 1
  # Two at once would overwrite each other's tokens and renewed logins.
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- include "stratavore.selector" (list . "admin") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "stratavore.labels" (list . "admin") | nindent 8 }}
    spec:
      {{- include "stratavore.pod" (list . .Values.admin) | nindent 6 }}
      serviceAccountName: {{ $name }}-admin
      containers:
        - name: admin
          args: [admin]
          {{- include "stratavore.container" (dict "root" . "values" .Values.admin) | nindent 10 }}
          env:
            {{- include "stratavore.env" . | nindent 12 }}
            - {name: FARM_HOSTS, value: {{ include "stratavore.members" (list . "host") | quote }}}
            - {name: FARM_SECRETS, value: {{ quote $name }}}
            - {name: STRATAVORE_CONTEXT, value: /tmp/admin.yaml}
            - {name: STRATAVORE_CLUSTER, value: {{ join "," $endpoints | quote }}}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
          # Ready when all nodes and hosts are up, which is what `helm install --wait` then waits for.
          readinessProbe:
            exec: {command: [stratavore-start, health, admin]}
            timeoutSeconds: 10
      volumes:
        - {name: tmp, emptyDir: {medium: Memory}}
