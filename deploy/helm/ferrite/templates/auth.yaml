{{- /* Every step may be repeated. A client with a password also works while authentication is off. */ -}}
{{- define "ferrite.enableAuth" -}}
until status=$(etcdctl auth status); do sleep 1; done
case "$status" in *"Status: true"*) exit 0 ;; esac
if etcdctl user get root; then etcdctl user delete root; fi
{{- if .Values.auth.existingSecret }}
# On standard input, the password would end at its first space.
etcdctl user add root --new-user-password="$ETCDCTL_PASSWORD"
{{- else }}
etcdctl user add root --no-password
{{- end }}
etcdctl role get root || etcdctl role add root
etcdctl user grant-role root root
etcdctl auth enable
{{- end }}

{{- if .Values.auth.enabled }}
{{ include "ferrite.hook" (list . "auth" (include "ferrite.enableAuth" .)) }}
{{- end }}
