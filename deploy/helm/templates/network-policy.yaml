{{- if .Values.networkPolicy.enabled }}
{{- $nodes := include "zephyr.selector" (list . "node") }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "zephyr.metadata" (list . "" "node") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- $nodes | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- $nodes | nindent 14 }}
    {{- /* A rule with an empty `from` would admit everybody. */}}
    {{- with .Values.networkPolicy.clients }}
    - from: {{- toYaml . | nindent 8 }}
      ports:
        - port: 8080
        {{- range (include "zephyr.redisPorts" $ | fromYaml).ports }}
        - port: {{ .port }}
        {{- end }}
    {{- end }}
    {{- with and .Values.monitoring.enabled .Values.networkPolicy.scrapers }}
    - from: {{- toYaml . | nindent 8 }}
      ports:
        - port: 8080
    {{- end }}
{{- if not .Values.etcd.endpoints }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "zephyr.metadata" (list . "-etcd" "etcd") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "zephyr.selector" (list . "etcd") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- $nodes | nindent 14 }}
      ports:
        - port: 2379
{{- end }}
{{- end }}
