{{/* Every name begins with the release's. A StatefulSet with a name over 52 characters is accepted, but gets no pods. */}}
{{- define "stratavore.name" -}}
{{- if or (gt (len .Release.Name) 47) (not (regexMatch "^[a-z][-a-z0-9]*$" .Release.Name)) -}}
{{- fail "the release's name cannot be part of host names; next: choose one of at most 47 letters, digits and hyphens that begins with a letter" -}}
{{- end -}}
{{- .Release.Name -}}
{{- end -}}

{{- define "stratavore.image" -}}
{{- required "no image is set, and none is published; next: build one with deploy/container/build.sh, push it, and add --set image=REGISTRY/NAME:TAG" .Values.image -}}
{{- end -}}

{{- define "stratavore.domain" -}}
{{ include "stratavore.name" . }}-node.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* The next three take (list $ COMPONENT). */}}
{{- define "stratavore.selector" -}}
app.kubernetes.io/name: stratavore
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end -}}

{{- define "stratavore.labels" -}}
{{ include "stratavore.selector" . }}
app.kubernetes.io/managed-by: {{ (first .).Release.Service }}
{{- end -}}

{{/* The names of a component's pods, separated by spaces. */}}
{{- define "stratavore.members" -}}
{{- $root := first . -}}
{{- $component := last . -}}
{{- range $index := until (int (get $root.Values (print $component "s")).count) -}}
{{ if $index }} {{ end }}{{ include "stratavore.name" $root }}-{{ $component }}-{{ $index }}
{{- end -}}
{{- end -}}

{{- define "stratavore.env" -}}
- name: FARM_NAME
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
- name: FARM_NODES
  value: {{ include "stratavore.members" (list . "node") | quote }}
- name: FARM_DOMAIN
  value: {{ include "stratavore.domain" . | quote }}
{{- end -}}

{{/* What all pods share. Takes (list $ VALUES_OF_THE_COMPONENT). */}}
{{- define "stratavore.pod" -}}
# A service whose name begins with "stratavore" would set variables that the programs read as settings.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  # Otherwise each start would make the private keys readable for the group.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
imagePullSecrets: {{ toJson (first .).Values.imagePullSecrets }}
nodeSelector: {{ toJson (last .).nodeSelector }}
tolerations: {{ toJson (last .).tolerations }}
{{- end -}}

{{/* What all containers share. Takes a dict of root, values and, optionally, image, writable and sandboxes. */}}
{{- define "stratavore.container" -}}
image: {{ .image | default (include "stratavore.image" .root) | quote }}
imagePullPolicy: {{ .root.Values.imagePullPolicy }}
resources: {{ toJson .values.resources }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: {{ not .writable }}
  capabilities: {drop: [ALL]}
  {{- if (.sandboxes).enabled }}
  # The kernel gives a sandbox its own /proc only if no part of the container's is covered.
  procMount: Unmasked
  # The runtime's default profiles forbid new namespaces and mounts.
  appArmorProfile: {type: Unconfined}
  {{- with .sandboxes.seccompProfile }}
  seccompProfile: {type: Localhost, localhostProfile: {{ quote . }}}
  {{- else }}
  seccompProfile: {type: Unconfined}
  {{- end }}
  {{- end }}
{{- end -}}

{{- define "stratavore.claim" -}}
- metadata: {name: data}
  spec:
    accessModes: [ReadWriteOnce]
    {{- with .className }}
    storageClassName: {{ quote . }}
    {{- end }}
    resources: {requests: {storage: {{ quote .size }}}}
{{- end -}}
