{{- /* A class may bind a claim only when a pod uses it, and `helm --wait` waits for that. */ -}}
{{- define "ferrite.bindingPod" -}}
{{ include "ferrite.pod" . }}
automountServiceAccountToken: false
restartPolicy: OnFailure
containers:
  - name: bind
    {{- include "ferrite.container" . | nindent 4 }}
    command:
      - etcdutl
      - version
    resources:
      {{- toYaml .Values.backup.resources | nindent 6 }}
volumes:
  - name: backups
    persistentVolumeClaim:
      claimName: {{ include "ferrite.name" . }}-backup
{{- end }}

{{- if .Values.snapshots.enabled }}
{{- $name := printf "%s-backup" (include "ferrite.name" .) }}
{{- include "ferrite.backupClaim" (list . $name .Values.snapshots.storage) }}
---
{{ include "ferrite.job" (list . "bind" (include "ferrite.bindingPod" .)) }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}
  {{- include "ferrite.labels" (list . $name "snapshots") | nindent 2 }}
spec:
  schedule: {{ quote .Values.snapshots.schedule }}
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 3600
  failedJobsHistoryLimit: 3
  successfulJobsHistoryLimit: 1
  jobTemplate:
    metadata:
      {{- include "ferrite.labels" (list . $name "snapshots") | nindent 6 }}
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 3600
      template:
        metadata:
          {{- include "ferrite.podMetadata" (list . $name "snapshots") | nindent 10 }}
        spec:
          {{- include "ferrite.pod" . | nindent 10 }}
          automountServiceAccountToken: false
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "ferrite.container" . | nindent 14 }}
              # The file is renamed when it is complete, so that every .db file is.
              command:
                - /bin/sh
                - -ec
                - |
                  now=$(date -u +%Y%m%dT%H%M%SZ)
                  cd /var/lib/etcd-backup
                  find . -maxdepth 1 -name "*.part" -delete
                  {{- with .Values.snapshots.accept }}
                  if [ -e {{ . }}.unaccepted ]; then mv {{ . }}.unaccepted {{ . }}.db; fi
                  {{- end }}
                  # Without a member, fail here: at the job's deadline the pod is deleted with its log.
                  etcdctl endpoint status --dial-timeout=5m --command-timeout=5m
                  etcdutl kubernetes prune
                  etcdctl snapshot save "$now.part"
                  etcdutl snapshot status "$now.part"
                  etcdutl backup rotate "$now.part"
              env:
                {{- include "ferrite.clientVariables" (list . (include "ferrite.name" .)) | nindent 16 }}
              resources:
                {{- toYaml .Values.backup.resources | nindent 16 }}
              volumeMounts:
                - name: backups
                  mountPath: /var/lib/etcd-backup
                {{- if .Values.tls.enabled }}
                {{- include "ferrite.pkiMount" . | nindent 16 }}
                {{- end }}
          volumes:
            - name: backups
              persistentVolumeClaim:
                claimName: {{ $name }}
            {{- if .Values.tls.enabled }}
            {{- include "ferrite.pkiVolume" (list . "root") | nindent 12 }}
            {{- end }}
{{- end }}
