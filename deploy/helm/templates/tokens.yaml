{{- if not .Values.tokens.existingSecret }}
{{- $installed := lookup "v1" "Secret" .Release.Namespace (include "zephyr.secret" (list . "tokens")) }}
{{- $file := "" }}
# A key for each client, and the file `tokens` for the nodes. A name keeps its secret through upgrades.
apiVersion: v1
kind: Secret
metadata: {{- include "zephyr.metadata" (list . "-tokens" "node") | nindent 2 }}
data:
  {{- range $name, $role := .Values.tokens.roles }}
  {{- if eq $name "tokens" }}
  {{- fail "tokens.roles: the name `tokens` is reserved" }}
  {{- else if $role }}
  {{- $secret := dig "data" $name "" $installed | b64dec | default (randBytes 32 | sha256sum | trunc 48 | print "zephyr_") }}
  {{- $file = print $file (println $name $role $secret) }}
  {{ quote $name }}: {{ b64enc $secret }}
  {{- end }}
  {{- end }}
  tokens: {{ required "tokens.roles: name at least one token" $file | b64enc }}
{{- end }}
