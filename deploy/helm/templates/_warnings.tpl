{{- define "zephyr.volumeWarning" -}}
{{- $size := (.Values.persistence).size | default "1Gi" -}}
{{- $limit := ((.Values.resources).limits).memory | default "0" -}}
{{- $bytes := include "zephyr.bytes" $size | int64 -}}
{{- if and (.Values.persistence).enabled $bytes (lt $bytes (include "zephyr.bytes" $limit | int64)) -}}
persistence.size ({{ $size }}) is below the memory limit ({{ include "zephyr.text" $limit }}), so a full node may be unable to save its data. An upgrade cannot change the size.
{{- end -}}
{{- end -}}

{{- define "zephyr.zoneWarning" -}}
{{- if and (eq (include "zephyr.failureDomain" .) "zone") (semverCompare "<1.35.0-0" .Capabilities.KubeVersion.Version) -}}
failureDomain: Kubernetes {{ .Capabilities.KubeVersion.Version }} does not tell pods their zone by default, so all replicas of a key may be in one zone. Use `machine`, or Kubernetes 1.35 or later.
{{- end -}}
{{- end -}}

{{/* YAML has lost the spelling before a template sees the value, so the chart can only show the result. */}}
{{- define "zephyr.quotingWarning" -}}
{{- $maps := pick .Values "commonLabels" "podLabels" "podAnnotations" "nodeSelector" -}}
{{- range $parent, $child := dict "service" "annotations" "serviceAccount" "annotations" "etcd" "podAnnotations" "monitoring" "labels" -}}
  {{- $_ := set $maps (printf "%s.%s" $parent $child) (get (get $.Values $parent | default dict) $child) -}}
{{- end -}}
{{- $_ := set $maps "extraEnv" dict -}}
{{- range .Values.extraEnv -}}
  {{- $_ := set $maps.extraEnv .name .value -}}
{{- end -}}
{{- $lines := list -}}
{{- range $name, $map := $maps -}}
  {{- range $key, $value := $map | default dict -}}
    {{- if has (kindOf $value) (list "bool" "float64" "int64") -}}
      {{- $lines = append $lines (printf "  %s.%s: %q" $name $key (include "zephyr.text" $value)) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- with $lines -}}
YAML has read these values as numbers or booleans, which can change them: 1.10 becomes "1.1", and 0755 becomes "493". Put them in quotes, or use --set-string. They are now:
{{ join "\n" . }}
{{- end -}}
{{- end -}}
