{{- if .Values.backup.enabled }}
{{- $backup := .Values.backup }}
{{- $name := printf "%s-backup-run" (include "ferrite.name" .) }}
{{- include "ferrite.backupClaim" (list . $name $backup.storage) }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  {{- include "ferrite.labels" (list . $name "backup") | nindent 2 }}
spec:
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app: {{ $name }}
  template:
    metadata:
      {{- include "ferrite.podLabels" (list . $name "backup") | nindent 6 }}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "2389"
    spec:
      {{- include "ferrite.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      {{- with $backup.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      serviceAccount: {{ quote . }}
      {{- end }}
      # Before it stops, the backup saves the last changes.
      terminationGracePeriodSeconds: 60
      containers:
        - name: backup
          {{- include "ferrite.container" . | nindent 10 }}
          command:
            - etcdutl
            - backup
            - run
          args:
            - {{ $backup.place | default "/var/lib/etcd-backup" | quote }}
            - --listen-metrics=0.0.0.0:2389
            {{- range $backup.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            {{- include "ferrite.clientVariables" (list . (include "ferrite.name" .)) | nindent 12 }}
            # The root file system is read-only. All commands, also those of `kubectl exec`, keep their temporary files here.
            - name: TMPDIR
              value: /var/lib/etcd-backup
          {{- with $backup.credentialsSecret }}
          envFrom:
            - secretRef:
                name: {{ quote . }}
          {{- end }}
          ports:
            - name: metrics
              containerPort: 2389
          # No liveness probe: a restart does not help if the store or the cluster cannot be reached.
          resources:
            {{- toYaml $backup.resources | nindent 12 }}
          volumeMounts:
            - name: backups
              mountPath: /var/lib/etcd-backup
            {{- if .Values.tls.enabled }}
            {{- include "ferrite.pkiMount" . | nindent 12 }}
            {{- end }}
      volumes:
        - name: backups
          persistentVolumeClaim:
            claimName: {{ $name }}
        {{- if .Values.tls.enabled }}
        {{- include "ferrite.pkiVolume" (list . "root") | nindent 8 }}
        {{- end }}
{{- end }}
