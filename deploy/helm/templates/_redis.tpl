{{/* Takes a setting's value. Gives a text unless it is missing or a word for off. */}}
{{- define "zephyr.isOn" -}}
{{- $word := include "zephyr.text" . | trim | lower -}}
{{- if not (has $word (list "null" "" "false" "f" "no" "n" "off" "disabled" "0")) }}on{{ end -}}
{{- end -}}

{{/*
The modes of the Redis ports: `cluster` and `sentinel` open theirs, `standalone` keeps 6379 from describing the cluster,
and `legacy` is settings.redis-cluster.

The released charts have opposite defaults, and running clients break when a port changes its mode. So what the values
leave open stays as it is installed.
*/}}
{{- define "zephyr.redis" -}}
{{- $values := .Values.redis -}}
{{- $installed := include "zephyr.installedEnvironment" . | fromJson -}}
{{- $hadRedis := hasKey $installed "ZEPHYR_REDIS" -}}
{{- $hadPort := hasKey $installed "ZEPHYR_REDIS_CLUSTER_PORT" -}}
{{- $hadLegacy := include "zephyr.isOn" (get $installed "ZEPHYR_REDIS_CLUSTER") -}}
{{- $wasStandalone := or (include "zephyr.isOn" (get $installed "ZEPHYR_REDIS_STANDALONE")) (and (not $hadPort) (not $hadLegacy)) -}}

{{- $legacy := "" -}}
{{- range $key, $value := .Values.settings -}}
  {{- if and (eq (kebabcase $key) "redis-cluster") (not (kindIs "invalid" $value)) -}}
    {{- $legacy = include "zephyr.isOn" $value -}}
  {{- end -}}
{{- end -}}

{{- $cluster := or (not $hadRedis) $hadPort $hadLegacy -}}
{{- if kindIs "bool" $values.cluster -}}
  {{- $cluster = $values.cluster -}}
{{- else if $legacy -}}
  {{- /* A cluster port would override the setting. */ -}}
  {{- $cluster = and $hadPort $hadLegacy -}}
{{- end -}}
{{- $standalone := kindIs "bool" $values.standalone | ternary $values.standalone (and $wasStandalone (not $legacy)) -}}

{{- if and $values.enabled $legacy (or $standalone (and $values.sentinel (not $cluster))) -}}
  {{- fail "settings.redis-cluster: redis.standalone and redis.sentinel need a standalone port 6379; set redis.cluster instead" -}}
{{- end -}}
{{- if and $values.sentinelNames (not $values.sentinel) -}}
  {{- fail "redis.sentinelNames: they need redis.sentinel" -}}
{{- end -}}
{{- if $values.enabled -}}
{{ dict "cluster" $cluster "standalone" (and $cluster $standalone) "sentinel" $values.sentinel "legacy" $legacy | toJson }}
{{- else -}}
{}
{{- end -}}
{{- end -}}

{{/* The ports for Redis clients, as a list under `ports`. */}}
{{- define "zephyr.redisPorts" -}}
{{- $redis := include "zephyr.redis" . | fromJson -}}
ports:
{{- if .Values.redis.enabled }}
  - {name: redis, port: 6379}
{{- end }}
{{- if $redis.cluster }}
  - {name: redis-cluster, port: 7379}
{{- end }}
{{- if $redis.sentinel }}
  - {name: redis-sentinel, port: 26379}
{{- end }}
{{- end -}}
