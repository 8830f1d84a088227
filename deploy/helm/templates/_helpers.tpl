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

{{/* Takes (list $ KIND), where the kind is keyring, tokens, tls or etcd. */}}
{{- define "zephyr.secret" -}}
{{ (get (first .).Values (last .)).existingSecret | default (printf "%s-%s" (include "zephyr.name" (first .)) (last .)) }}
{{- end -}}

{{/* Takes (list $ COMPONENT). Selectors cannot change, so they have no version, and none of the user's labels. */}}
{{- define "zephyr.selector" -}}
app.kubernetes.io/name: {{ (first .).Chart.Name }}
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end -}}

{{/* Takes a list of maps, of which later ones win. Gives one map of texts, as labels and annotations must be. */}}
{{- define "zephyr.texts" -}}
{{- $texts := dict -}}
{{- range . -}}
  {{- range $key, $value := . -}}
    {{- if not (kindIs "invalid" $value) -}}
      {{- $_ := set $texts $key (include "zephyr.text" $value) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{ if $texts }}{{ toYaml $texts }}{{ end }}
{{- end -}}

{{/* Takes (list $ COMPONENT LABELS...). There is no version among the labels, or each upgrade would restart etcd. */}}
{{- define "zephyr.labels" -}}
{{- $selector := include "zephyr.selector" (slice . 0 2) | fromYaml -}}
{{- range $key, $_ := $selector -}}
  {{- range $value := list "commonLabels" "podLabels" -}}
    {{- if hasKey (get (first $).Values $value | default dict) $key -}}
      {{- fail (printf "%s: the chart selects its pods by %s, so you cannot set that label" $value $key) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{ include "zephyr.texts" (concat (list (first .).Values.commonLabels) (rest (rest .)) (list $selector)) }}
{{- end -}}

{{/* Takes (list $ SUFFIX COMPONENT LABELS...). */}}
{{- define "zephyr.metadata" -}}
name: {{ include "zephyr.name" (first .) }}{{ index . 1 }}
namespace: {{ (first .).Release.Namespace | quote }}
labels: {{- include "zephyr.labels" (prepend (slice . 2) (first .)) | nindent 2 }}
{{- end -}}

{{/* The type of the clients' Service if it reaches beyond the cluster, or else nothing. */}}
{{- define "zephyr.outerType" -}}
{{ with (.Values.service).type }}{{ if ne . "ClusterIP" }}{{ . }}{{ end }}{{ end }}
{{- end -}}

{{/* A value as a node reads it. toString would write a million as 1e+06. */}}
{{- define "zephyr.text" -}}
{{ if kindIs "string" . }}{{ . }}{{ else if kindIs "slice" . }}{{ join "," . }}{{ else }}{{ toJson . }}{{ end }}
{{- end -}}

{{/* Takes a quantity such as 512Mi or 1.5G. Gives its bytes, or 0 if it cannot be read. */}}
{{- define "zephyr.bytes" -}}
{{- $text := include "zephyr.text" . -}}
{{- $number := regexFind "^[0-9.]+([eE][+]?[0-9]+)?" $text -}}
{{- $units := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 -}}
{{ mulf (float64 $number) (get $units (trimPrefix $number $text) | default 0) | int64 }}
{{- end -}}
