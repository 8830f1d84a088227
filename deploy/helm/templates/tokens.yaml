{{- /*
Helm deletes what an upgrade or a rollback drops from the manifest, unless the live object has the policy `keep`. Charts
before 0.9.0 did not set it. So a secret of theirs stays in the manifest, unchanged, for the one upgrade that marks it.
*/}}
{{- $installed := lookup "v1" "Secret" .Release.Namespace (print (include "zephyr.name" .) "-tokens") }}
{{- $annotations := dig "metadata" "annotations" dict $installed }}
{{- $isOurs := and (eq (get $annotations "meta.helm.sh/release-name") .Release.Name) (eq (get $annotations "meta.helm.sh/release-namespace") .Release.Namespace) }}
{{- $isUnmarked := and .Release.IsUpgrade $isOurs (ne (get $annotations "helm.sh/resource-policy") "keep") }}
{{- if or (not .Values.tokens.existingSecret) $isUnmarked }}
# A key for each client, and the file `tokens` for the nodes. A name keeps its secret through upgrades.
apiVersion: v1
kind: Secret
metadata:
  {{- include "zephyr.metadata" (list . "-tokens" "node") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  {{- if .Values.tokens.existingSecret }}
  {{- toYaml $installed.data | nindent 2 }}
  {{- else }}
  {{- $file := "" }}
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
{{- end }}
