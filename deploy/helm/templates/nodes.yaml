{{- $name := include "zephyr.name" . }}
{{- $selector := include "zephyr.selector" (list . "node") }}
{{- $scheme := .Values.tls.enabled | ternary "HTTPS" "HTTP" }}
{{- $ownEtcd := empty .Values.etcd.endpoints | ternary (include "zephyr.secret" (list . "etcd")) "" }}
{{- $cluster := include "zephyr.cluster" . }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "metadata" "annotations" "zephyrcache/cluster" $cluster }}
{{- if ne $installed $cluster }}
{{- fail (printf "clusterName: this cluster is called %s; another name would split it and lose its keys" $installed) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "zephyr.metadata" (list . "" "node") | nindent 2 }}
  annotations:
    zephyrcache/cluster: {{ quote $cluster }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.replicaCount }}
  # With Parallel, an update would replace a ready pod while others are unready.
  podManagementPolicy: OrderedReady
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- include "zephyr.labels" (list . "node" .Values.podLabels) | nindent 8 }}
      {{- with include "zephyr.texts" (list .Values.podAnnotations) }}
      annotations: {{- . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "zephyr.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ with .Values.drainTimeoutSeconds }}{{ add . 5 }}{{ else }}600{{ end }}
      {{- include "zephyr.placement" . | nindent 6 }}
      containers:
        - name: node
          {{- include "zephyr.image" . | nindent 10 }}
          ports:
            - {name: http, containerPort: 8080}
            {{- range (include "zephyr.redisPorts" . | fromYaml).ports }}
            - {name: {{ .name }}, containerPort: {{ .port }}}
            {{- end }}
            - {name: peer, containerPort: 7846}
            - {name: gossip-udp, containerPort: 7946, protocol: UDP}
            - {name: gossip-tcp, containerPort: 7946, protocol: TCP}
          {{- with include "zephyr.zoneWarning" . }}
          # WARNING: {{ . }}
          {{- end }}
          env: {{- include "zephyr.environment" . | trim | nindent 12 }}
          startupProbe:
            httpGet: {path: /healthz, port: http, scheme: {{ $scheme }}}
            {{- include "zephyr.timings" (list .Values.startupProbe 2 5 150) | nindent 12 }}
          livenessProbe:
            httpGet: {path: /healthz, port: http, scheme: {{ $scheme }}}
            {{- include "zephyr.timings" (list .Values.livenessProbe 10 5 12) | nindent 12 }}
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: {{ $scheme }}}
            {{- include "zephyr.timings" (list .Values.readinessProbe 2 5 3) | nindent 12 }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext: {{- include "zephyr.containerSecurity" . | nindent 12 }}
          volumeMounts:
            # Without subPath, so that changed secrets reach running nodes.
            - {name: secrets, mountPath: /etc/zephyr, readOnly: true}
            {{- if (.Values.persistence).enabled }}
            - {name: state, mountPath: /var/lib/zephyr}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: secrets
          projected:
            sources:
              - secret:
                  name: {{ include "zephyr.secret" (list . "keyring") | quote }}
                  items: [{key: keyring, path: keyring}]
              - secret:
                  name: {{ include "zephyr.secret" (list . "tokens") | quote }}
                  items: [{key: tokens, path: tokens}]
              {{- if .Values.tls.enabled }}
              - secret:
                  name: {{ include "zephyr.secret" (list . "tls") | quote }}
                  items: [{key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}]
              {{- end }}
              {{- with $ownEtcd | default .Values.etcd.caSecret }}
              - secret:
                  name: {{ quote . }}
                  items: [{key: ca.crt, path: ca.crt}]
              {{- end }}
              {{- with $ownEtcd | default .Values.etcd.certSecret }}
              - secret:
                  name: {{ quote . }}
                  items: [{key: tls.crt, path: etcd.crt}, {key: tls.key, path: etcd.key}]
              {{- end }}
        {{- range .Values.extraVolumes }}
        {{- if has .name (list "secrets" "state") }}
        {{- fail (printf "extraVolumes: the name `%s` is reserved" .name) }}
        {{- end }}
        - {{ toJson . }}
        {{- end }}
  {{- if (.Values.persistence).enabled }}
  {{- with include "zephyr.volumeWarning" . }}
  # WARNING: {{ . }}
  {{- end }}
  volumeClaimTemplates:
    # The API server would add the type, and Argo CD would report that as a difference.
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: state}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: {{ .Values.persistence.size | default "1Gi" | quote }}}
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
  {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "zephyr.metadata" (list . "" "node") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- $selector | nindent 6 }}
