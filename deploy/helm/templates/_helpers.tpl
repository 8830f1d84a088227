{{/* Takes (list NAME LENGTH). A longer name ends in a hash, so that it stays unique. */}}
{{- define "zephyr.shortened" -}}
{{- $name := first . -}}
{{- if gt (len $name) (last .) -}}
{{ trunc (sub (last .) 9 | int) $name }}-{{ sha256sum $name | trunc 8 }}
{{- else -}}
{{ $name }}
{{- end -}}
{{- end -}}

{{/* A StatefulSet whose name has more than 52 characters cannot create pods. */}}
{{- define "zephyr.name" -}}
{{- $name := contains .Chart.Name .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name .Chart.Name) -}}
{{ include "zephyr.shortened" (list (replace "." "-" $name) 52) }}
{{- end -}}

{{- define "zephyr.cluster" -}}
{{- $name := printf "%s.%s" .Release.Namespace (include "zephyr.name" .) -}}
{{ .Values.clusterName | default (include "zephyr.shortened" (list $name 64)) }}
{{- end -}}

{{/* Takes (list $ KIND), where the kind is keyring, tokens or tls. */}}
{{- define "zephyr.secret" -}}
{{ (get (first .).Values (last .)).existingSecret | default (printf "%s-%s" (include "zephyr.name" (first .)) (last .)) }}
{{- end -}}

{{/* Takes (list $ COMPONENT). There is no version among the labels, or each upgrade would restart etcd. */}}
{{- define "zephyr.labels" -}}
app.kubernetes.io/name: {{ (first .).Chart.Name }}
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end -}}

{{/* Takes (list $ SUFFIX COMPONENT). */}}
{{- define "zephyr.metadata" -}}
name: {{ include "zephyr.name" (first .) }}{{ index . 1 }}
namespace: {{ (first .).Release.Namespace | quote }}
labels: {{- include "zephyr.labels" (list (first .) (last .)) | nindent 2 }}
{{- end -}}

{{/* A value as a node reads it. toString would write a million as 1e+06. */}}
{{- define "zephyr.text" -}}
{{ if kindIs "string" . }}{{ . }}{{ else if kindIs "slice" . }}{{ join "," . }}{{ else }}{{ toJson . }}{{ end }}
{{- end -}}

{{- define "zephyr.pod" -}}
automountServiceAccountToken: false
# Variables such as ZEPHYR_PORT would look like settings.
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end -}}

{{- define "zephyr.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL]}
{{- end -}}
