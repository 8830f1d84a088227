{{- define "zephyr.volumeWarning" -}}
{{- $size := (.Values.persistence).size | default "1Gi" -}}
{{- $limit := ((.Values.resources).limits).memory | default "0" -}}
{{- $bytes := include "zephyr.bytes" $size | int64 -}}
{{- if and (.Values.persistence).enabled $bytes (lt $bytes (include "zephyr.bytes" $limit | int64)) -}}
persistence.size ({{ $size }}) is below the memory limit ({{ include "zephyr.text" $limit }}), so a full node may be unable to save its data. An upgrade cannot change the size.
{{- end -}}
{{- end -}}

{{- define "zephyr.zoneWarning" -}}
{{- if and (eq .Values.failureDomain "zone") (semverCompare "<1.35.0-0" .Capabilities.KubeVersion.Version) -}}
failureDomain: Kubernetes {{ .Capabilities.KubeVersion.Version }} does not tell pods their zone by default, so all replicas of a key may be in one zone. Use `machine`, or Kubernetes 1.35 or later.
{{- end -}}
{{- end -}}
