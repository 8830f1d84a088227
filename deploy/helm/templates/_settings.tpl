{{/* The variables of the installed nodes, each as a text or a valueFrom. Empty in a new installation. */}}
{{- define "zephyr.installedEnvironment" -}}
{{- $installed := dict -}}
{{- range lookup "apps/v1" "StatefulSet" .Release.Namespace (include "zephyr.name" .) | dig "spec" "template" "spec" "containers" list -}}
  {{- range .env -}}
    {{- $_ := set $installed .name (.value | default .valueFrom) -}}
  {{- end -}}
{{- end -}}
{{ toJson $installed }}
{{- end -}}

{{/* A change moves most keys, so what the values leave open stays as it is installed. A zone of the user's own wins. */}}
{{- define "zephyr.failureDomain" -}}
{{- $installed := include "zephyr.installedEnvironment" . | fromJson -}}
{{- $source := toJson (get $installed "ZEPHYR_ZONE") -}}
{{- $hasOwn := false -}}
{{- range $key, $value := .Values.settings -}}
  {{- $hasOwn = or $hasOwn (and (eq (kebabcase $key) "zone") (not (kindIs "invalid" $value))) -}}
{{- end -}}
{{- range .Values.extraEnv -}}
  {{- $hasOwn = or $hasOwn (eq .name "ZEPHYR_ZONE") -}}
{{- end -}}
{{- if .Values.failureDomain -}}
{{ .Values.failureDomain }}
{{- else if $hasOwn -}}
none
{{- else if or (not $installed) (contains "spec.nodeName" $source) -}}
machine
{{- else -}}
{{ contains "topology.kubernetes.io/zone" $source | ternary "zone" "none" }}
{{- end -}}
{{- end -}}

{{/* The settings that follow from the chart's values: each is a text or a valueFrom. */}}
{{- define "zephyr.settings" -}}
{{- $name := include "zephyr.name" . -}}
{{- $etcd := .Values.etcd -}}
cluster: {{ include "zephyr.cluster" . | quote }}
join: dns:{{ $name }}-nodes:7946
{{- with .Values.drainTimeoutSeconds }}
drain-timeout: {{ . }}s
{{- end }}
{{- if (.Values.persistence).enabled }}
state-dir: /var/lib/zephyr
{{- end }}
gossip-keyring: /etc/zephyr/keyring
tokens: /etc/zephyr/tokens
{{- if .Values.tls.enabled }}
tls-cert: /etc/zephyr/tls.crt
tls-key: /etc/zephyr/tls.key
{{- end }}
{{- if .Values.redis.enabled }}
redis: "6379"
{{- $redis := include "zephyr.redis" . | fromJson }}
{{- if $redis.cluster }}
redis-cluster-port: "7379"
redis-standalone: {{ $redis.standalone | ternary "on" "off" | quote }}
{{- end }}
{{- if $redis.sentinel }}
redis-sentinel-port: "26379"
{{- with .Values.redis.sentinelNames }}
redis-sentinel-names: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}
{{- if eq (include "zephyr.failureDomain" .) "zone" }}
zone: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
{{- else if eq (include "zephyr.failureDomain" .) "machine" }}
zone: {fieldRef: {fieldPath: spec.nodeName}}
{{- end }}
etcd: {{ $etcd.endpoints | default (printf "%s-etcd:2379" $name) | toJson }}
{{- if or $etcd.caSecret (not $etcd.endpoints) }}
etcd-ca: /etc/zephyr/ca.crt
{{- end }}
{{- if or $etcd.certSecret (not $etcd.endpoints) }}
etcd-cert: /etc/zephyr/etcd.crt
etcd-key: /etc/zephyr/etcd.key
{{- end }}
{{- with $etcd.userSecret }}
etcd-user: {secretKeyRef: {name: {{ quote . }}, key: username}}
etcd-password: {secretKeyRef: {name: {{ quote . }}, key: password}}
{{- end }}
{{- end -}}

{{- define "zephyr.environment" -}}
{{- $settings := include "zephyr.settings" . | fromYaml -}}
{{- $reserved := list "id" "http" "peer" "gossip" "redis" "redis-cluster-port" "redis-standalone" "redis-sentinel-port" "redis-sentinel-names" "processes" "state-dir" "drain-timeout" -}}
{{- range $key, $value := .Values.settings -}}
  {{- $setting := kebabcase $key -}}
  {{- if or (hasKey $settings $setting) (has $setting $reserved) -}}
    {{- fail (printf "settings.%s: the chart decides this setting; see its values.yaml" $key) -}}
  {{- else if not (kindIs "invalid" $value) -}}
    {{- $_ := set $settings $setting $value -}}
  {{- end -}}
{{- end -}}
{{- if not (hasKey $settings "join-lists-all") -}}
  {{- /* With these three values, a release can join nodes that run elsewhere, which its Service does not list. */ -}}
  {{- $mayShare := and .Values.clusterName .Values.etcd.endpoints .Values.keyring.existingSecret -}}
  {{- $_ := set $settings "join-lists-all" (empty $mayShare | ternary "on" "off") -}}
{{- end -}}
{{- range $setting, $value := merge $settings (dict "log-format" "json") }}
- name: ZEPHYR_{{ $setting | replace "-" "_" | upper }}
  {{- if kindIs "map" $value }}
  valueFrom: {{ toJson $value }}
  {{- else }}
  value: {{ include "zephyr.text" $value | quote }}
  {{- end }}
{{- end }}
{{- range .Values.extraEnv }}
  {{- $setting := trimPrefix "ZEPHYR_" .name | replace "_" "-" | lower }}
  {{- if and (hasPrefix "ZEPHYR_" .name) (or (hasKey $settings $setting) (has $setting (append $reserved "redis-cluster"))) }}
    {{- fail (printf "extraEnv: %s follows from `settings` and the chart's other values; see its values.yaml" .name) }}
  {{- end }}
- name: {{ quote .name }}
  {{- if .valueFrom }}
  valueFrom: {{ toJson .valueFrom }}
  {{- else if not (kindIs "invalid" .value) }}
  value: {{ include "zephyr.text" .value | quote }}
  {{- end }}
{{- end }}
{{- end -}}
