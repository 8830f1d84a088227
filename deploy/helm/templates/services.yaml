{{- $protocol := .Values.tls.enabled | ternary "https" "http" }}
{{- $service := .Values.service | default dict }}
{{- $outerType := include "zephyr.outerType" . }}
{{- if and $outerType (not .Values.tls.enabled) (not $service.allowPlaintext) }}
{{- fail (printf "service.type: without TLS, a %s sends tokens and data beyond the cluster in the clear; set tls.enabled, or accept that with service.allowPlaintext" $outerType) }}
{{- end }}
# Leads clients to the nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "zephyr.metadata" (list . "" "node") | nindent 2 }}
  {{- with include "zephyr.texts" (list $service.annotations) }}
  annotations: {{- . | nindent 4 }}
  {{- end }}
spec:
  {{- with $outerType }}
  type: {{ . }}
  {{- end }}
  selector: {{- include "zephyr.selector" (list . "node") | nindent 4 }}
  ports:
    - {name: http, port: 8080, targetPort: http, appProtocol: {{ $protocol }}}
    {{- range (include "zephyr.redisPorts" . | fromYaml).ports }}
    - {name: {{ .name }}, port: {{ .port }}, targetPort: {{ .name }}, appProtocol: tcp}
    {{- end }}
---
# Lists all nodes, ready or not, for gossip and for Prometheus.
apiVersion: v1
kind: Service
metadata: {{- include "zephyr.metadata" (list . "-nodes" "discovery") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "zephyr.selector" (list . "node") | nindent 4 }}
  ports:
    - {name: http, port: 8080, appProtocol: {{ $protocol }}}
    - {name: peer, port: 7846}
    - {name: gossip-udp, port: 7946, protocol: UDP}
    - {name: gossip-tcp, port: 7946, protocol: TCP}
