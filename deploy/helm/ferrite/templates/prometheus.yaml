{{- $name := include "ferrite.name" . }}
{{- $job := include "ferrite.prometheusJob" . }}
{{- if .Values.prometheus.podMonitor }}
{{- /* The rules count the targets of a job as members, so the backup has a job of its own. */}}
{{- $jobs := dict $name $job }}
{{- if .Values.backup.enabled }}
{{- $_ := set $jobs (printf "%s-backup-run" $name) (printf "%s/backup" $job) }}
{{- end }}
{{- range $app, $job := $jobs }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $app }}
  labels:
    {{- merge (dict "app" $app) $.Values.prometheus.labels (include "ferrite.labels" (list $ $app "monitoring") | fromYaml).labels | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels:
      app: {{ $app }}
  podMetricsEndpoints:
    - port: metrics
      relabelings:
        - targetLabel: job
          replacement: {{ $job }}
{{- end }}
{{- end }}
{{- if .Values.prometheus.rules }}
{{- $cronJob := printf `namespace=%q, cronjob="%s-backup"` .Release.Namespace $name }}
{{- $rules := .Files.Get "files/alerts.yml" | replace `job=~".*etcd.*"` (printf "job=%q" $job) | replace `cronjob="etcd-backup"` $cronJob | fromYaml }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels:
    {{- merge (dict "app" $name) .Values.prometheus.labels (include "ferrite.labels" (list $ $name "monitoring") | fromYaml).labels | toYaml | nindent 4 }}
spec:
  groups:
    {{- required "files/alerts.yml is a symbolic link, and this copy of the chart has lost it" $rules.groups | toYaml | nindent 4 }}
{{- end }}
