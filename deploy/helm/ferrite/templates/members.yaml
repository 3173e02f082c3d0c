{{- $name := include "ferrite.name" . -}}
{{- $scheme := include "ferrite.scheme" . -}}
{{- $restore := .Values.restore -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    app: {{ $name }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ .Values.members }}
  # Start all pods at once: a new cluster waits for all its members.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      app: {{ $name }}
  template:
    metadata:
      labels:
        app: {{ $name }}
      annotations:
        {{- merge (dict) .Values.podAnnotations (dict "prometheus.io/scrape" "true" "prometheus.io/port" "2381") | toYaml | nindent 8 }}
    spec:
      {{- include "ferrite.pod" . | nindent 6 }}
      {{- with .Values.priorityClass.name }}
      priorityClassName: {{ quote . }}
      {{- end }}
      terminationGracePeriodSeconds: 30
      affinity:
        podAntiAffinity:
          {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (dict "app" $name)) }}
          {{- if eq .Values.antiAffinity "preferred" }}
          {{- $term = dict "weight" 100 "podAffinityTerm" $term }}
          {{- end }}
          {{ .Values.antiAffinity }}DuringSchedulingIgnoredDuringExecution:
            {{- list $term | toYaml | nindent 12 }}
      # Also use different zones, where there are any.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: {{ $name }}
      {{- if $restore.enabled }}
      {{- with $restore.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      initContainers:
        {{- include "ferrite.restoreContainer" . | nindent 8 }}
      {{- end }}
      containers:
        - name: etcd
          {{- include "ferrite.container" . | nindent 10 }}
          command:
            - etcd
          args:
            {{- include "ferrite.identity" . | nindent 12 }}
            # Members with data ignore this flag, and with --auto-rejoin so does a member whose cluster exists.
            - --initial-cluster-state=new
            {{- if .Values.autoRejoin }}
            - --auto-rejoin=true
            {{- end }}
            - --data-dir=/var/lib/etcd/data
            - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
            - --advertise-client-urls={{ $scheme }}://$(POD_NAME).{{ $name }}-peers.$(NAMESPACE).svc:2379
            - --listen-peer-urls={{ $scheme }}://0.0.0.0:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            {{- if .Values.tls.enabled }}
            - --cert-file=/etc/etcd/pki/member.crt
            - --key-file=/etc/etcd/pki/member.key
            {{- if .Values.tls.clientCertAuth }}
            - --client-cert-auth=true
            - --trusted-ca-file=/etc/etcd/pki/ca.crt
            {{- end }}
            - --peer-cert-file=/etc/etcd/pki/member.crt
            - --peer-key-file=/etc/etcd/pki/member.key
            - --peer-client-cert-auth=true
            - --peer-trusted-ca-file=/etc/etcd/pki/ca.crt
            # The address of a pod changes, so members identify each other by the common name.
            - --peer-cert-allowed-cn=etcd-member
            - --peer-skip-client-san-verification=true
            {{- end }}
            - --quota-backend-bytes={{ int64 .Values.quotaBytes }}
            - --auto-compaction-mode=periodic
            - --auto-compaction-retention={{ .Values.compactionRetention }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            {{- include "ferrite.identityVariables" . | nindent 12 }}
            {{- include "ferrite.clientVariables" (list . "localhost") | nindent 12 }}
          ports:
            - name: clients
              containerPort: 2379
            - name: peers
              containerPort: 2380
            - name: metrics
              containerPort: 2381
          # Liveness only means that the process responds, also while it waits for other members or reads a long log.
          livenessProbe:
            httpGet:
              path: /livez
              port: metrics
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          startupProbe:
            httpGet:
              path: /livez
              port: metrics
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 120
          # Readiness means that the member votes, has a leader, and that its disk responds.
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
          # The member derives the sizes of its buffers from the memory limit.
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/etcd
            {{- if .Values.tls.enabled }}
            {{- include "ferrite.pkiMount" . | nindent 12 }}
            {{- end }}
      {{- if or .Values.tls.enabled (and $restore.enabled (or $restore.existingClaim $restore.identitySecret)) }}
      volumes:
        {{- if .Values.tls.enabled }}
        {{- include "ferrite.pkiVolume" (list . "member" "root") | nindent 8 }}
        {{- end }}
        {{- if and $restore.enabled $restore.existingClaim }}
        - name: backup
          persistentVolumeClaim:
            claimName: {{ quote $restore.existingClaim }}
        {{- end }}
        {{- if and $restore.enabled $restore.identitySecret }}
        - name: identity
          secret:
            secretName: {{ quote $restore.identitySecret }}
            defaultMode: 0440
        {{- end }}
      {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        {{- include "ferrite.claim" .Values.storage | nindent 8 }}
