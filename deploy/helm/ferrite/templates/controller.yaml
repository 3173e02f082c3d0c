{{- $name := include "ferrite.name" . -}}
{{- $app := printf "%s-controller" $name -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $app }}
  {{- include "ferrite.labels" (list . $app "controller") | nindent 2 }}
spec:
  replicas: 1
  # The controller of an earlier revision is idle. So with an image that does not start, no member is replaced.
  strategy:
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  # The pod is ready when the cluster is as described, which a restore can delay for hours.
  progressDeadlineSeconds: 86400
  selector:
    matchLabels:
      app: {{ $app }}
  template:
    metadata:
      {{- include "ferrite.podMetadata" (list . $app "controller") | nindent 6 }}
    spec:
      {{- include "ferrite.pod" . | nindent 6 }}
      serviceAccountName: {{ $app }}
      automountServiceAccountToken: true
      {{- with .Values.priorityClass.name }}
      priorityClassName: {{ quote . }}
      {{- end }}
      containers:
        - name: controller
          {{- include "ferrite.container" . | nindent 10 }}
          command:
            {{- include "ferrite.command" (list . "control") | nindent 12 }}
            - --members={{ .Values.members }}
            - --values-digest={{ include "ferrite.digest" . }}
            {{- if .Values.restore.enabled }}
            - --restore
            {{- end }}
            {{- if include "ferrite.isClosedByDefault" . }}
            - --keep-open-pods
            {{- end }}
            {{- with (.Values.recovery).survivor }}
            - --recovery-survivor={{ . }}
            - --recovery-attempt={{ $.Values.recovery.attempt | default 1 | int64 }}
            {{- end }}
            {{- with .Values.leaderZone }}
            - {{ printf "--leader-zone=%s" . | quote }}
            {{- end }}
          env:
            {{- include "ferrite.clientVariables" (list . $name) | nindent 12 }}
            - name: POD_TEMPLATE_HASH
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['pod-template-hash']
          readinessProbe:
            httpGet:
              path: /readyz
              port: 2381
            periodSeconds: 2
            failureThreshold: 1
          resources:
            {{- (.Values.controller).resources | default .Values.backup.resources | toYaml | nindent 12 }}
          {{- if .Values.tls.enabled }}
          volumeMounts:
            {{- include "ferrite.pkiMount" . | nindent 12 }}
      volumes:
        {{- include "ferrite.pkiVolume" (list . "member" "root") | nindent 8 }}
          {{- end }}
