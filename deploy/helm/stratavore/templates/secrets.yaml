{{- $name := include "stratavore.name" . -}}
{{- /* The Secrets are made empty and filled by the pods: RBAC can limit get and patch to a name, but not create. */ -}}
{{- range $box := list "admin" "nodes" "hosts" }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-{{ $box }}
  labels: {{- include "stratavore.labels" (list $ "admin") | nindent 4 }}
  {{- if ne $box "hosts" }}
  annotations:
    # The volumes outlive the release too. These two say that a cluster exists, and hold its admin's login.
    helm.sh/resource-policy: keep
  {{- end }}
type: Opaque
{{- end }}
{{- range $component, $boxes := dict "node" (list "admin" "nodes") "admin" (list "admin" "nodes" "hosts") }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-{{ $component }}
  labels: {{- include "stratavore.labels" (list $ $component) | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-{{ $component }}
  labels: {{- include "stratavore.labels" (list $ $component) | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, patch]
    resourceNames:
      {{- range $boxes }}
      - {{ $name }}-{{ . }}
      {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-{{ $component }}
  labels: {{- include "stratavore.labels" (list $ $component) | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-{{ $component }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-{{ $component }}, namespace: {{ quote $.Release.Namespace }}}
{{- end }}
