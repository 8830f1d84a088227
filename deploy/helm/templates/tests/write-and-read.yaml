# `helm test` runs this pod, which stays until the next test so that its log can be read.
apiVersion: v1
kind: Pod
metadata:
  {{- include "zephyr.metadata" (list . "-test" "test" .Values.podLabels) | nindent 2 }}
  annotations:
    helm.sh/hook: test
spec:
  {{- include "zephyr.pod" . | nindent 2 }}
  {{- include "zephyr.nodeAffinity" . | nindent 2 }}
  restartPolicy: Never
  containers:
    - name: test
      {{- include "zephyr.image" . | nindent 6 }}
      command:
        - /opt/zephyr/bin/python
        - -c
        - {{ .Files.Get "files/write_and_read.py" | required "this copy of the chart lacks files/write_and_read.py" | toJson }}
        - /etc/zephyr
      env:
        - name: ZEPHYR_URL
          value: {{ .Values.tls.enabled | ternary "https" "http" }}://{{ include "zephyr.name" . }}.{{ .Release.Namespace }}.svc:8080
      resources:
        requests: {cpu: 50m, memory: 64Mi}
        limits: {cpu: 500m, memory: 128Mi}
      securityContext: {{- include "zephyr.containerSecurity" . | nindent 8 }}
      volumeMounts:
        - {name: secrets, mountPath: /etc/zephyr, readOnly: true}
  volumes:
    - name: secrets
      projected:
        sources:
          - secret:
              name: {{ include "zephyr.secret" (list . "tokens") | quote }}
              items: [{key: tokens, path: tokens}]
          {{- if .Values.tls.enabled }}
          - secret:
              name: {{ include "zephyr.secret" (list . "tls") | quote }}
              items: [{key: tls.crt, path: tls.crt}]
          {{- end }}
