{{/* Names, and the parts that several pods share. */}}

{{- define "ferrite.name" -}}
{{ .Values.fullnameOverride | default .Release.Name }}
{{- end }}

{{- define "ferrite.scheme" -}}
{{ ternary "https" "http" .Values.tls.enabled }}
{{- end }}

{{/* The job of Prometheus. Dashboards and rules expect "etcd" in it. */}}
{{- define "ferrite.job" -}}
etcd/{{ .Release.Namespace }}/{{ include "ferrite.name" . }}
{{- end }}

{{/* The flags that give a member its identity. A restore and the member must get the same ones. */}}
{{- define "ferrite.identity" -}}
{{- $name := include "ferrite.name" . -}}
{{- $scheme := include "ferrite.scheme" . -}}
{{- $members := list -}}
{{- range until (int .Values.members) -}}
{{- $members = append $members (printf "%s-%d=%s://%s-%d.%s-peers.$(NAMESPACE).svc:2380" $name . $scheme $name . $name) -}}
{{- end -}}
- --name=$(POD_NAME)
- --initial-advertise-peer-urls={{ $scheme }}://$(POD_NAME).{{ $name }}-peers.$(NAMESPACE).svc:2380
- --initial-cluster={{ join "," $members }}
- --initial-cluster-token=etcd-in-kubernetes
{{- end }}

{{- define "ferrite.identityVariables" -}}
- name: POD_NAME
  valueFrom:
    fieldRef:
      fieldPath: metadata.name
- name: NAMESPACE
  valueFrom:
    fieldRef:
      fieldPath: metadata.namespace
{{- end }}

{{/* The settings of every pod. */}}
{{- define "ferrite.pod" -}}
automountServiceAccountToken: false
# Without this, a service `etcd` would set variables such as ETCD_PORT, which etcd takes for flags.
enableServiceLinks: false
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* The settings of every container. */}}
{{- define "ferrite.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop:
      - ALL
{{- end }}

{{/* The variables with which etcdctl and etcdutl act as root. Takes the context and a host. */}}
{{- define "ferrite.clientVariables" -}}
{{- $host := index . 1 -}}
{{- with index . 0 -}}
- name: ETCDCTL_API
  value: "3"
- name: ETCDCTL_ENDPOINTS
  value: {{ include "ferrite.scheme" . }}://{{ $host }}:2379
{{- if .Values.tls.enabled }}
- name: ETCDCTL_CACERT
  value: /etc/etcd/pki/ca.crt
- name: ETCDCTL_CERT
  value: /etc/etcd/pki/root.crt
- name: ETCDCTL_KEY
  value: /etc/etcd/pki/root.key
{{- end }}
{{- if .Values.auth.enabled }}
- name: ETCDCTL_USER
  value: root
- name: ETCDCTL_PASSWORD
  valueFrom:
    secretKeyRef:
      name: {{ quote .Values.auth.existingSecret }}
      key: password
{{- end }}
{{- end }}
{{- end }}

{{- define "ferrite.pkiMount" -}}
- name: pki
  mountPath: /etc/etcd/pki
  readOnly: true
{{- end }}

{{/* The certificates, readable only for the group of the pod. Takes the context and the names of their holders. */}}
{{- define "ferrite.pkiVolume" -}}
{{- $root := first . -}}
- name: pki
  projected:
    defaultMode: 0440
    sources:
      {{- range $index, $holder := rest . }}
      {{- $own := $root.Values.tls.existingSecret }}
      - secret:
          name: {{ $own | default (printf "%s-%s-tls" (include "ferrite.name" $root) $holder) | quote }}
          items:
            {{- if eq $index 0 }}
            - key: ca.crt
              path: ca.crt
            {{- end }}
            {{- range list "crt" "key" }}
            - key: {{ ternary "tls" $holder (empty $own) }}.{{ . }}
              path: {{ $holder }}.{{ . }}
            {{- end }}
      {{- end }}
{{- end }}

{{/* The specification of a claim. Takes a `storage` of the values. */}}
{{- define "ferrite.claim" -}}
accessModes:
  {{- toYaml (.accessModes | default (list "ReadWriteOnce")) | nindent 2 }}
{{- with .className }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests:
    storage: {{ .size }}
{{- end }}

{{/* A claim for backups, which outlives the release. Takes its name and a `storage` of the values. */}}
{{- define "ferrite.backupClaim" -}}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ first . }}
  labels:
    app: {{ first . }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  {{- include "ferrite.claim" (last .) | nindent 2 }}
{{- end }}

{{/* A job that runs a script as root after each installation and upgrade. Takes the context, a name and the script. */}}
{{- define "ferrite.hook" -}}
{{- $step := index . 1 -}}
{{- $script := index . 2 -}}
{{- with index . 0 -}}
{{- $name := include "ferrite.name" . -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $step }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  template:
    metadata:
      labels:
        app: {{ $name }}-{{ $step }}
    spec:
      {{- include "ferrite.pod" . | nindent 6 }}
      restartPolicy: OnFailure
      containers:
        - name: {{ $step }}
          {{- include "ferrite.container" . | nindent 10 }}
          command:
            - /bin/sh
            - -ec
            - |
              {{- $script | nindent 14 }}
          env:
            {{- include "ferrite.clientVariables" (list . $name) | nindent 12 }}
          resources:
            {{- toYaml .Values.backup.resources | nindent 12 }}
          {{- if .Values.tls.enabled }}
          volumeMounts:
            {{- include "ferrite.pkiMount" . | nindent 12 }}
      volumes:
        {{- include "ferrite.pkiVolume" (list . "root") | nindent 8 }}
          {{- end }}
{{- end }}
{{- end }}
