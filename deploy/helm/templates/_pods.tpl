{{/* `helm upgrade --reuse-values` ignores this chart's values.yaml, so a value that an older chart lacked may be missing. */}}

{{- define "zephyr.image" -}}
{{- $image := .Values.image -}}
{{- if $image.digest -}}
image: "{{ $image.repository }}@{{ $image.digest }}"
{{- else -}}
image: "{{ $image.repository }}:{{ include "zephyr.text" ($image.tag | default .Chart.AppVersion) }}"
{{- end }}
imagePullPolicy: {{ $image.pullPolicy }}
{{- end -}}

{{- define "zephyr.serviceAccount" -}}
{{- $account := .Values.serviceAccount | default dict -}}
{{ $account.name | default (empty $account.create | ternary "" (include "zephyr.name" .)) }}
{{- end -}}

{{/* What all pods share. A change of its result replaces etcd, so a new value must add nothing by default. */}}
{{- define "zephyr.pod" -}}
automountServiceAccountToken: false
# Variables such as ZEPHYR_PORT would look like settings.
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- with include "zephyr.serviceAccount" . }}
serviceAccountName: {{ quote . }}
{{- end }}
{{- with include "zephyr.texts" (list .Values.nodeSelector) }}
nodeSelector: {{- . | nindent 2 }}
{{- end }}
{{- range $key, $value := pick .Values "imagePullSecrets" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end -}}

{{/* For pods other than the nodes. A rule of one node for each machine would leave them no machine. */}}
{{- define "zephyr.nodeAffinity" -}}
{{- with (.Values.affinity).nodeAffinity -}}
affinity: {nodeAffinity: {{ toJson . }}}
{{- end -}}
{{- end -}}

{{/* Where the nodes run. By default, they prefer different machines and zones. */}}
{{- define "zephyr.placement" -}}
{{- $nodes := dict "matchLabels" (include "zephyr.selector" (list . "node") | fromYaml) -}}
{{- $affinity := deepCopy (.Values.affinity | default dict) -}}
{{- if not (hasKey $affinity "podAntiAffinity") -}}
  {{- $apart := dict "weight" 100 "podAffinityTerm" (dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $nodes) -}}
  {{- $_ := set $affinity "podAntiAffinity" (dict "preferredDuringSchedulingIgnoredDuringExecution" (list $apart)) -}}
{{- end -}}
{{- $zones := dict "topologyKey" "topology.kubernetes.io/zone" "maxSkew" 1 "whenUnsatisfiable" "ScheduleAnyway" -}}
affinity: {{- toYaml $affinity | nindent 2 }}
topologySpreadConstraints:
  {{- range .Values.topologySpreadConstraints | default (list $zones) }}
  {{- /* Without a selector, a constraint would count no pods, and so do nothing. */}}
  - {{ set (deepCopy .) "labelSelector" (.labelSelector | default $nodes) | toJson }}
  {{- end }}
{{- end -}}

{{/* Takes (list VALUES PERIOD TIMEOUT FAILURES). The last three repeat values.yaml, for when the values are missing. */}}
{{- define "zephyr.timings" -}}
{{- $timings := dict "periodSeconds" (index . 1) "timeoutSeconds" (index . 2) "failureThreshold" (index . 3) -}}
{{- range $key, $value := first . -}}
  {{- if not (kindIs "invalid" $value) -}}
    {{- $_ := set $timings $key $value -}}
  {{- end -}}
{{- end -}}
{{ toYaml $timings }}
{{- end -}}

{{- define "zephyr.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL]}
{{- end -}}
