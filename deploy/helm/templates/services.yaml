{{- $protocol := .Values.tls.enabled | ternary "https" "http" }}
# Leads clients to the nodes that are ready.
apiVersion: v1
kind: Service
metadata: {{- include "zephyr.metadata" (list . "" "node") | nindent 2 }}
spec:
  selector: {{- include "zephyr.labels" (list . "node") | nindent 4 }}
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
  selector: {{- include "zephyr.labels" (list . "node") | nindent 4 }}
  ports:
    - {name: http, port: 8080, appProtocol: {{ $protocol }}}
    - {name: peer, port: 7846}
    - {name: gossip-udp, port: 7946, protocol: UDP}
    - {name: gossip-tcp, port: 7946, protocol: TCP}
