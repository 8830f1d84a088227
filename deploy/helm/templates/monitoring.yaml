{{- if .Values.monitoring.enabled }}
{{- if not (or .Values.tokens.existingSecret .Values.tokens.roles.prometheus) }}
{{- fail "monitoring.enabled: it needs the token tokens.roles.prometheus" }}
{{- end }}
{{- $metadata := include "zephyr.metadata" (list . "" "monitoring" .Values.monitoring.labels) }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {{- $metadata | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "zephyr.selector" (list . "discovery") | nindent 6 }}
  endpoints:
    - port: http
      interval: {{ .Values.monitoring.interval }}
      authorization:
        credentials: {name: {{ include "zephyr.secret" (list . "tokens") | quote }}, key: prometheus}
      {{- if .Values.tls.enabled }}
      scheme: https
      tlsConfig:
        {{- with .Values.monitoring.tlsConfig }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        serverName: {{ include "zephyr.name" . }}.{{ .Release.Namespace }}.svc
        ca:
          secret: {name: {{ include "zephyr.secret" (list . "tls") | quote }}, key: ca.crt}
        {{- end }}
      {{- end }}
      relabelings:
        - {action: replace, targetLabel: cluster, replacement: {{ include "zephyr.cluster" . | quote }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- if .Values.monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{- $metadata | nindent 2 }}
spec: {{- .Files.Get "files/rules.yml" | required "monitoring.rules: this copy of the chart lacks files/rules.yml" | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.dashboards }}
{{- $boards := .Files.Glob "files/dashboards/*.json" }}
{{- if not $boards }}
{{- fail "monitoring.dashboards: this copy of the chart lacks files/dashboards" }}
{{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata: {{- include "zephyr.metadata" (list . "-dashboards" "monitoring" (dict "grafana_dashboard" "1")) | nindent 2 }}
data:
  {{- range $path, $_ := $boards }}
  zephyr-{{ base $path }}: {{ $.Files.Get $path | toJson }}
  {{- end }}
{{- end }}
{{- end }}
