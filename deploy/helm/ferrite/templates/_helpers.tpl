{{/* Names, and the parts that several pods share. `helm upgrade --reuse-values` keeps the defaults of the installed chart, so a value may be missing. */}}

{{- define "ferrite.name" -}}
{{ .Values.fullnameOverride | default (list .Release.Name .Values.nameOverride | compact | join "-") }}
{{- end }}

{{- define "ferrite.scheme" -}}
{{ ternary "https" "http" .Values.tls.enabled }}
{{- end }}

{{/* The name of the secret that holds the cluster secret. Empty without TLS, and with certificates from files. */}}
{{- define "ferrite.clusterSecret" -}}
{{- if and .Values.tls.enabled (not .Values.tls.existingSecret) (not .Values.tls.certManager.enabled) -}}
{{ .Values.tls.clusterSecret | default (printf "%s-cluster-secret" (include "ferrite.name" .)) }}
{{- end -}}
{{- end }}

{{/* Not empty if a job creates that secret. */}}
{{- define "ferrite.createsSecret" -}}
{{- if not .Values.tls.clusterSecret }}{{ include "ferrite.clusterSecret" . }}{{ end -}}
{{- end }}

{{/* Not empty if the client port is closed to other namespaces because no value says otherwise. */}}
{{- define "ferrite.isClosedByDefault" -}}
{{- if and .Values.networkPolicy.enabled (not .Values.networkPolicy.clients) (not (and .Values.tls.enabled .Values.tls.clientCertAuth)) -}}
true
{{- end -}}
{{- end }}

{{/* The job of Prometheus. Dashboards and rules expect "etcd" in it. */}}
{{- define "ferrite.prometheusJob" -}}
etcd/{{ .Release.Namespace }}/{{ include "ferrite.name" . }}
{{- end }}

{{- define "ferrite.account" -}}
{{ (.Values.serviceAccount).name | default (printf "%s-member" (include "ferrite.name" .)) }}
{{- end }}

{{/* Ties the controller to the stateful set of the same revision. */}}
{{- define "ferrite.digest" -}}
{{ list .Values .Chart.Version | toJson | sha256sum | trunc 16 }}
{{- end }}

{{/* The labels that pods and other objects share. Selectors use only `app`, because they cannot change. */}}
{{- define "ferrite.sharedLabels" -}}
app: {{ index . 1 | quote }}
app.kubernetes.io/name: {{ (first .).Values.nameOverride | default (first .).Chart.Name | quote }}
app.kubernetes.io/instance: {{ quote (first .).Release.Name }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* The labels of an object. Takes the context, the label `app` and the component. */}}
{{- define "ferrite.labels" -}}
{{- $root := first . -}}
{{- $own := dict "app.kubernetes.io/managed-by" $root.Release.Service "app.kubernetes.io/version" $root.Chart.AppVersion
  "helm.sh/chart" (printf "%s-%s" $root.Chart.Name $root.Chart.Version | replace "+" "_") -}}
labels:
  {{- merge $own (include "ferrite.sharedLabels" . | fromYaml) ($root.Values.commonLabels | default dict) | toYaml | nindent 2 }}
{{- end }}

{{/* The labels and annotations of a pod. It has no version, because a new label replaces the pod. */}}
{{- define "ferrite.podMetadata" -}}
{{- $values := (first .).Values -}}
{{- $kinds := dict "member" $values "controller" $values.controller "backup" $values.backup -}}
{{- $own := ternary (get $kinds (last .)) $values.jobs (hasKey $kinds (last .)) | default dict -}}
{{- $annotations := deepCopy ($own.podAnnotations | default dict) -}}
{{- with get (dict "member" "2381" "backup" "2389") (last .) -}}
{{- $_ := merge $annotations (dict "prometheus.io/scrape" "true" "prometheus.io/port" .) -}}
{{- end -}}
{{- $labels := include "ferrite.sharedLabels" . | fromYaml -}}
{{- if eq (last .) "member" -}}
{{- $_ := merge $annotations (dict "kubectl.kubernetes.io/default-container" "etcd") -}}
{{- $_ := set $labels "ferrite/client-policy" "accepted" -}}
{{- end -}}
labels:
  {{- merge $labels ($own.podLabels | default dict) ($values.podLabels | default dict) ($values.commonLabels | default dict) | toYaml | nindent 2 }}
{{- with $annotations }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* A subcommand of `etcdutl kubernetes`. Takes the context and its name. */}}
{{- define "ferrite.command" -}}
- etcdutl
- kubernetes
- {{ last . }}
- --name={{ include "ferrite.name" (first .) }}
{{- if include "ferrite.clusterSecret" (first .) }}
- --cluster-secret-file=/etc/etcd/pki/secret
{{- else if (first .).Values.tls.enabled }}
- --pki=/etc/etcd/pki
{{- end }}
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
# Without this, a service `etcd` would set variables such as ETCD_PORT, which etcd takes for flags.
enableServiceLinks: false
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- /* A namespace may give its pull secrets only to its default service account. */}}
{{- $inherited := list }}
{{- range (lookup "v1" "ServiceAccount" .Release.Namespace "default").imagePullSecrets }}
{{- $inherited = append $inherited .name }}
{{- end }}
{{- with .Values.image.pullSecrets | default $inherited }}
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
{{- if include "ferrite.clusterSecret" . }}
- name: ETCDCTL_CLUSTER_SECRET_FILE
  value: /etc/etcd/pki/secret
{{- else if .Values.tls.enabled }}
- name: ETCDCTL_CACERT
  value: /etc/etcd/pki/ca.crt
- name: ETCDCTL_CERT
  value: /etc/etcd/pki/root.crt
- name: ETCDCTL_KEY
  value: /etc/etcd/pki/root.key
{{- end }}
{{- if .Values.auth.existingSecret }}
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

{{/* The cluster secret or the certificates, readable only for the group of the pod. Takes the context and the names of their holders. */}}
{{- define "ferrite.pkiVolume" -}}
{{- $root := first . -}}
- name: pki
  projected:
    defaultMode: 0440
    sources:
      {{- with include "ferrite.clusterSecret" $root }}
      - secret:
          name: {{ quote . }}
          items:
            - key: secret
              path: secret
      {{- else }}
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
{{- end }}

{{/* The rules of a network policy for all ports of a member except the client port. */}}
{{- define "ferrite.otherPorts" -}}
{{- $name := include "ferrite.name" . -}}
- ports:
    - port: 2381
# Without TLS, a caller of the peer port can read all data and change the membership.
- ports:
    - port: 2380
  from:
    - podSelector:
        matchLabels:
          app: {{ $name }}
    - podSelector:
        matchLabels:
          app: {{ $name }}-controller
{{- if .Values.restore.enabled }}
- ports:
    - port: 2382
  from:
    - podSelector:
        matchLabels:
          app: {{ $name }}-restore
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

{{/* A claim for backups, which outlives the release. Takes the context, its name and a `storage` of the values. */}}
{{- define "ferrite.backupClaim" -}}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ index . 1 }}
  {{- include "ferrite.labels" (list (first .) (index . 1) "backup") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
spec:
  {{- include "ferrite.claim" (last .) | nindent 2 }}
{{- end }}

{{/* A job that is part of the release. A job cannot change, so its name has a digest. Takes the context, a name and the pod. */}}
{{- define "ferrite.job" -}}
{{- $app := printf "%s-%s" (include "ferrite.name" (first .)) (index . 1) -}}
{{- $labels := list (first .) $app (index . 1) -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $app }}-{{ print (include "ferrite.podMetadata" $labels) (last .) | sha256sum | trunc 8 }}
  {{- include "ferrite.labels" $labels | nindent 2 }}
spec:
  # At this limit, Kubernetes would delete the pod with its log.
  backoffLimit: 1000
  template:
    metadata:
      {{- include "ferrite.podMetadata" $labels | nindent 6 }}
    spec:
      {{- last . | nindent 6 }}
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
  {{- include "ferrite.labels" (list . $name $step) | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # Without Helm the job would stay, and a job cannot be changed.
  ttlSecondsAfterFinished: 60
  template:
    metadata:
      {{- include "ferrite.podMetadata" (list . (printf "%s-%s" $name $step) $step) | nindent 6 }}
    spec:
      {{- include "ferrite.pod" . | nindent 6 }}
      automountServiceAccountToken: false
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
            {{- if eq $step "auth" }}
            # A rollback does not delete a job that waits. Without this key, its container does not start.
            - {name: AUTH, valueFrom: {configMapKeyRef: {name: {{ $name }}-size, key: auth}}}
            {{- end }}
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
