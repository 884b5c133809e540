apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "stratavore.name" . }}-config
  labels: {{- include "stratavore.labels" (list . "config") | nindent 4 }}
data:
  stratavore.yaml: {{ toYaml .Values.config | quote }}
