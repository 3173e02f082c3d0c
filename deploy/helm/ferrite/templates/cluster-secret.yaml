{{- /* A template would make a new secret at each rendering. The job's secret is no part of the release, so it outlives it. */ -}}
{{- define "ferrite.secretPod" -}}
{{- $name := include "ferrite.name" . -}}
{{ include "ferrite.pod" . }}
serviceAccountName: {{ $name }}-secret
automountServiceAccountToken: true
restartPolicy: OnFailure
containers:
  - name: secret
    {{- include "ferrite.container" . | nindent 4 }}
    command:
      - etcdutl
      - kubernetes
      - create-secret
      - --name={{ $name }}
    resources:
      {{- toYaml .Values.backup.resources | nindent 6 }}
{{- end }}

{{- if include "ferrite.createsSecret" . }}
{{ include "ferrite.job" (list . "secret" (include "ferrite.secretPod" .)) }}
{{- end }}
