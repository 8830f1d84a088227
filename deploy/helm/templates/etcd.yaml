{{- if and .Values.etcd.endpoints .Values.etcd.existingSecret }}
{{- fail "etcd.existingSecret: it is for the chart's own etcd; with etcd.endpoints, set etcd.caSecret and etcd.certSecret" }}
{{- end }}
{{- if not .Values.etcd.endpoints }}
{{- if or .Values.etcd.caSecret .Values.etcd.certSecret .Values.etcd.userSecret }}
{{- fail "etcd: its secrets are for an existing etcd; set etcd.endpoints too" }}
{{- end }}
{{- $name := print (include "zephyr.name" .) "-etcd" }}
{{- $selector := include "zephyr.selector" (list . "etcd") }}
{{- /* Adding this annotation to an installed etcd would replace it while the nodes roll, which need it to record their stops. */}}
{{- $safeToEvict := "cluster-autoscaler.kubernetes.io/safe-to-evict" }}
{{- $evictable := dict $safeToEvict "true" }}
{{- with lookup "apps/v1" "Deployment" .Release.Namespace $name }}
{{- if not (hasKey (dig "spec" "template" "metadata" "annotations" dict .) $safeToEvict) }}
{{- $evictable = dict }}
{{- end }}
{{- end }}
apiVersion: v1
kind: Service
metadata: {{- include "zephyr.metadata" (list . "-etcd" "etcd") | nindent 2 }}
spec:
  selector: {{- $selector | nindent 4 }}
  ports:
    - {name: client, port: 2379}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "zephyr.metadata" (list . "-etcd" "etcd") | nindent 2 }}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- include "zephyr.labels" (list . "etcd" .Values.podLabels) | nindent 8 }}
      {{- with include "zephyr.texts" (list $evictable .Values.etcd.podAnnotations) }}
      annotations: {{- . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "zephyr.pod" . | nindent 6 }}
      {{- include "zephyr.nodeAffinity" . | nindent 6 }}
      containers:
        - name: etcd
          image: {{ quote .Values.etcd.image }}
          command:
            - /usr/local/bin/etcd
            - --data-dir=/var/lib/etcd/data
            - --listen-client-urls=https://0.0.0.0:2379
            - --advertise-client-urls=https://{{ $name }}:2379
            - --listen-peer-urls=http://127.0.0.1:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --auto-compaction-retention=1h
            - --client-cert-auth
            - --trusted-ca-file=/etc/etcd/ca.crt
            - --cert-file=/etc/etcd/tls.crt
            - --key-file=/etc/etcd/tls.key
          ports:
            - {name: client, containerPort: 2379}
            - {name: health, containerPort: 2381}
          readinessProbe:
            httpGet: {path: /health, port: health}
            {{- include "zephyr.timings" (list .Values.etcd.readinessProbe 2 2 3) | nindent 12 }}
          resources: {{- toYaml .Values.etcd.resources | nindent 12 }}
          securityContext: {{- include "zephyr.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/etcd}
            - {name: secrets, mountPath: /etc/etcd, readOnly: true}
      volumes:
        # A new pod begins with an empty etcd. The nodes write the ring into it again.
        - {name: data, emptyDir: {}}
        - {name: secrets, secret: {secretName: {{ include "zephyr.secret" (list . "etcd") | quote }}}}
{{- end }}
