{{- /*
A restore must happen once. Members that lose their volumes later must not go back to the backup, because two of them would
form a cluster with old data. A ConfigMap therefore permits the restore from the installation until all members have started.
*/ -}}

{{- define "ferrite.restoreContainer" -}}
{{- $restore := .Values.restore -}}
- name: restore
  {{- include "ferrite.container" . | nindent 2 }}
  # The directory gets its name when it is complete.
  command:
    - /bin/sh
    - -ec
    - |
      if [ "$RESTORE" != pending ]; then exit 0; fi
      if [ -e /var/lib/etcd/data ]; then echo "this volume has data: nothing is restored"; exit 0; fi
      rm -rf /var/lib/etcd/restoring
      etcdutl backup restore --data-dir=/var/lib/etcd/restoring "$@"
      mv /var/lib/etcd/restoring /var/lib/etcd/data
      sync /var/lib/etcd
    - restore
  args:
    - {{ $restore.place | default "/var/lib/etcd-backup" | quote }}
    - --revision={{ int64 $restore.revision }}
    {{- include "ferrite.identity" . | nindent 4 }}
    {{- if $restore.identitySecret }}
    - --identity=/etc/etcd/identity/key.txt
    {{- end }}
    {{- range $restore.extraArgs }}
    - {{ quote . }}
    {{- end }}
  env:
    {{- include "ferrite.identityVariables" . | nindent 4 }}
    - name: TMPDIR
      value: /var/lib/etcd
    - name: RESTORE
      valueFrom:
        configMapKeyRef:
          name: {{ include "ferrite.name" . }}-restore
          key: state
          optional: true
  {{- with $restore.credentialsSecret }}
  envFrom:
    - secretRef:
        name: {{ quote . }}
  {{- end }}
  resources:
    {{- toYaml .Values.resources | nindent 4 }}
  volumeMounts:
    - name: data
      mountPath: /var/lib/etcd
    {{- if $restore.existingClaim }}
    - name: backup
      mountPath: /var/lib/etcd-backup
      readOnly: true
    {{- end }}
    {{- if $restore.identitySecret }}
    - name: identity
      mountPath: /etc/etcd/identity
      readOnly: true
    {{- end }}
{{- end }}

{{- define "ferrite.waitForMembers" -}}
{{- $name := include "ferrite.name" . -}}
for pod in{{ range until (int .Values.members) }} {{ $name }}-{{ . }}{{ end }}; do
  export ETCDCTL_ENDPOINTS="{{ include "ferrite.scheme" . }}://$pod.{{ $name }}-peers.{{ .Release.Namespace }}.svc:2379"
  until etcdctl endpoint health; do sleep 1; done
done
{{- end }}

{{- if .Values.restore.enabled }}
{{- range $state, $hooks := dict "pending" "pre-install" "done" "post-install,post-upgrade" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "ferrite.name" $ }}-restore
  annotations:
    helm.sh/hook: {{ $hooks }}
    # After the job below.
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation{{ if eq $state "done" }},hook-succeeded{{ end }}
data:
  state: {{ $state }}
{{- end }}
---
{{ include "ferrite.hook" (list . "restored" (include "ferrite.waitForMembers" .)) }}
{{- end }}
