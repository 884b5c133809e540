{{- $name := include "stratavore.name" . -}}
{{- range $component := list "node" "host" }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ $component }}
  labels: {{- include "stratavore.labels" (list $ $component) | nindent 4 }}
spec:
  clusterIP: None
  # Nodes must find each other to elect a leader, and are not ready before.
  publishNotReadyAddresses: true
  selector: {{- include "stratavore.selector" (list $ $component) | nindent 4 }}
---
{{- end }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-api
  labels: {{- include "stratavore.labels" (list . "node") | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "stratavore.selector" (list . "node") | nindent 4 }}
  ports:
    - {name: grpc, port: 50051}
    - {name: join, port: 50054}
