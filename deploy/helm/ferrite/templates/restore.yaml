{{- /* The job reads the backup and sends it to the first pod. It does nothing once the controller has recorded a cluster. */ -}}

{{- define "ferrite.restorePod" -}}
{{- $name := include "ferrite.name" . -}}
{{- $restore := .Values.restore -}}
{{ include "ferrite.pod" . }}
serviceAccountName: {{ $restore.serviceAccountName | default (include "ferrite.account" .) | quote }}
automountServiceAccountToken: true
restartPolicy: OnFailure
{{- /* The pods that hold a backup claim of any release have its name as their label `app`. */}}
{{- if and (regexMatch "-backup(-run)?$" $restore.existingClaim) (le (len $restore.existingClaim) 63) }}
# Only one node may be able to mount the volume.
affinity:
  podAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector:
          matchExpressions:
            - key: app
              operator: In
              values:
                - {{ quote $restore.existingClaim }}
                {{- if not (and .Values.backup.enabled (eq $restore.existingClaim (printf "%s-backup-run" $name))) }}
                # A pod that matches its own term may run anywhere if no other pod matches.
                - {{ $name }}-restore
                {{- end }}
{{- end }}
containers:
  - name: restore
    {{- include "ferrite.container" . | nindent 4 }}
    command:
      {{- include "ferrite.command" (list . "restore") | nindent 6 }}
      {{- with $restore.snapshot }}
      - {{ printf "--snapshot=%s" . | quote }}
      - --
      {{- else }}
      - --
      - {{ $restore.place | default "/var/lib/etcd-backup" | quote }}
      {{- end }}
      {{- with $restore.revision }}
      - --revision={{ int64 . }}
      {{- end }}
      {{- if $restore.identitySecret }}
      - --identity=/etc/etcd/identity/key.txt
      {{- end }}
      {{- range $restore.extraArgs }}
      - {{ quote . }}
      {{- end }}
    env:
      - name: TMPDIR
        value: /var/lib/etcd
    {{- with $restore.credentialsSecret }}
    envFrom:
      - secretRef:
          name: {{ quote . }}
    {{- end }}
    resources:
      {{- toYaml .Values.resources | nindent 6 }}
    volumeMounts:
      - name: work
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
      {{- if .Values.tls.enabled }}
      {{- include "ferrite.pkiMount" . | nindent 6 }}
      {{- end }}
volumes:
  - name: work
    emptyDir: {}
  {{- with $restore.existingClaim }}
  - name: backup
    persistentVolumeClaim:
      claimName: {{ quote . }}
  {{- end }}
  {{- with $restore.identitySecret }}
  - name: identity
    secret:
      secretName: {{ quote . }}
      defaultMode: 0440
  {{- end }}
  {{- if .Values.tls.enabled }}
  {{- include "ferrite.pkiVolume" (list . "member") | nindent 2 }}
  {{- end }}
{{- end }}

{{- if .Values.restore.enabled }}
{{ include "ferrite.job" (list . "restore" (include "ferrite.restorePod" .)) }}
---
{{- /* Helm returns when the data can be read, also without --wait. An alarm does not keep it waiting. */}}
{{ include "ferrite.hook" (list . "restored" "until etcdctl member list; do sleep 1; done") }}
{{- end }}
