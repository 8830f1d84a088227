{{- /*
A key for each client, and the file `tokens` for the nodes. A name keeps its secret through upgrades.

The secret is a hook, which is written only when it changes. So it is in no revision's manifest, and no rollback restores
a revoked token. Charts before 0.11.0 had it in the manifest. Helm deletes what an upgrade drops from there, unless the
live object has the policy `keep`, which charts before 0.9.0 did not set.
*/}}
{{- $name := print (include "zephyr.name" .) "-tokens" }}
{{- $installed := lookup "v1" "Secret" .Release.Namespace $name }}
{{- $annotations := dig "metadata" "annotations" dict $installed }}
{{- $isOurs := and (eq (get $annotations "meta.helm.sh/release-name") .Release.Name) (eq (get $annotations "meta.helm.sh/release-namespace") .Release.Namespace) }}
{{- $isUnmarked := and $isOurs (ne (get $annotations "helm.sh/resource-policy") "keep") }}
{{- $before := dig "data" dict $installed }}
{{- $data := $before }}
{{- if not .Values.tokens.existingSecret }}
  {{- if and $installed (not $isOurs) }}
    {{- fail (printf "tokens: the secret %s is not of this release; name it in tokens.existingSecret, or delete it" $name) }}
  {{- end }}
  {{- $data = dict }}
  {{- $file := "" }}
  {{- range $client, $role := .Values.tokens.roles }}
    {{- if eq $client "tokens" }}
      {{- fail "tokens.roles: the name `tokens` is reserved" }}
    {{- else if $role }}
      {{- $secret := get $before $client | b64dec | default (randBytes 32 | sha256sum | trunc 48 | print "zephyr_") }}
      {{- $file = print $file (println $client $role $secret) }}
      {{- $_ := set $data $client (b64enc $secret) }}
    {{- end }}
  {{- end }}
  {{- $_ := set $data "tokens" (required "tokens.roles: name at least one token" $file | b64enc) }}
{{- end }}
{{- if or $isUnmarked (not (deepEqual $data $before)) }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "zephyr.metadata" (list . "-tokens" "node" (dict "app.kubernetes.io/managed-by" "Helm")) | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/resource-policy: keep
    meta.helm.sh/release-name: {{ quote .Release.Name }}
    meta.helm.sh/release-namespace: {{ quote .Release.Namespace }}
data: {{- toYaml $data | nindent 2 }}
{{- end }}
