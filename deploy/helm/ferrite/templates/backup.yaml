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
      {{- include "ferrite.podMetadata" (list . $name "backup") | nindent 6 }}
    spec:
      {{- include "ferrite.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      {{- with $backup.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      serviceAccount: {{ quote . }}
      {{- end }}
      # Before it stops, the backup saves the last changes.
      terminationGracePeriodSeconds: 60
      {{- with $backup.place }}
      # A copy of the namespace must not write to the backup of the cluster from which it was made.
      initContainers:
        - name: check-namespace
          {{- include "ferrite.container" $ | nindent 10 }}
          command:
            - /bin/sh
            - -ec
            - |
              file=/var/lib/etcd-backup/namespace-{{ trimSuffix "/" . | sha256sum | trunc 16 }}
              [ -s "$file" ] || echo "${INSTALLED_IN:-$NAMESPACE}" >"$file"
              read -r owner <"$file"
              [ "$owner" != "$NAMESPACE" ] || exit 0
              echo "backup.place belongs to the namespace $owner. Set another place; see docs/recover/kubernetes.md"
              exit 1
          env:
            {{- include "ferrite.identityVariables" $ | nindent 12 }}
            {{- /* A manifest that is only rendered may be applied to any namespace. */}}
            {{- if lookup "v1" "ServiceAccount" $.Release.Namespace "default" }}
            - {name: INSTALLED_IN, value: {{ quote $.Release.Namespace }}}
            {{- end }}
          resources:
            {{- toYaml $backup.resources | nindent 12 }}
          volumeMounts:
            - name: backups
              mountPath: /var/lib/etcd-backup
      {{- end }}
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
