{{/* Values that are doubtful, one to a line. Releases with such values exist, so they are not refused. */}}
{{- define "ferrite.warnings" -}}
{{- with .Values.backup }}
{{- if and (not .enabled) (or .place .credentialsSecret .extraArgs) }}
WARNING: no backup is made, because backup.enabled is not set.
{{- end }}
{{- end }}
{{- with .Values.restore }}
{{- if and (not .enabled) (or .place .existingClaim .snapshot .revision) }}
WARNING: nothing is restored, because restore.enabled is not set.
{{- end }}
{{- end }}
{{- range concat (.Values.extraArgs | default list) (.Values.extraEnv | default list) }}
{{- if and (regexMatch "(?i)initial.cluster.token" (toJson .)) (not (contains "$(NAMESPACE)" (toJson .))) }}
WARNING: the cluster token lacks $(NAMESPACE), so a copy of this namespace can take the place of a member.
{{- end }}
{{- end }}
{{- if and (contains "/" .Values.image.repository) (not .Values.image.pullSecrets) (not (lookup "v1" "ServiceAccount" .Release.Namespace "default")) }}
WARNING: the chart cannot read the pull secrets of the default service account. If the image needs one, set image.pullSecrets.
{{- end }}
{{- $two := mul 2 (int64 .Values.quotaBytes) }}
{{- if lt (include "ferrite.bytes" .Values.storage.size | int64) $two }}
WARNING: storage.size={{ .Values.storage.size }} is less than twice quotaBytes, so the volume can fill before the quota is reached.
{{- end }}
{{- if and .Values.snapshots.enabled (lt (include "ferrite.bytes" .Values.snapshots.storage.size | int64) $two) }}
WARNING: snapshots.storage.size={{ .Values.snapshots.storage.size }} is less than twice quotaBytes, so a second snapshot may not fit.
{{- end }}
{{- if eq (mod (int .Values.members) 2) 0 }}
WARNING: {{ .Values.members }} members can lose no more members than {{ sub (int .Values.members) 1 }}.
{{- end }}
{{- end }}

{{/* A size of the values, in bytes. */}}
{{- define "ferrite.bytes" -}}
{{- $units := dict "M" 1e6 "G" 1e9 "T" 1e12 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 -}}
{{ mulf (regexFind "^[0-9.]+" .) (get $units (regexFind "[A-Za-z]+$" .)) | int64 }}
{{- end }}
