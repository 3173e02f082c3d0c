{{- $name := include "ferrite.name" . -}}
{{- $scheme := include "ferrite.scheme" . -}}
{{- /* Every quorum has one of these pods, and the survivor of a recovery calls them. The list is the same for most sizes, so that a new size replaces no pod. */ -}}
{{- $seeds := list -}}
{{- range until (ternary 5 3 (gt (int .Values.members) 6)) -}}
{{- $seeds = append $seeds (printf "%s://%s-%d.%s-peers.$(NAMESPACE).svc:2380" $scheme $name . $name) -}}
{{- end -}}
apiVersion: v1
kind: ConfigMap
metadata:
  # Kubernetes deletes the controller's record together with this object.
  name: {{ $name }}-size
  {{- include "ferrite.labels" (list . $name "member") | nindent 2 }}
data:
  members: {{ quote .Values.members }}
  {{- if .Values.auth.enabled }}
  auth: enabled
  {{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "ferrite.labels" (list . $name "member") | nindent 2 }}
  annotations:
    ferrite/values: {{ include "ferrite.digest" . | quote }}
    {{- with include "ferrite.warnings" . | trim }}
    ferrite/warnings: {{ quote . }}
    {{- end }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ .Values.members }}
  # Start all pods at once: a new cluster waits for all its members.
  podManagementPolicy: Parallel
  # Kubernetes replaces no pod. The controller does so when the cluster can lose its member.
  updateStrategy:
    {{- if eq (toString .Values.updateStrategy) "OnDelete" }}
    type: OnDelete
    {{- else }}
    type: RollingUpdate
    rollingUpdate:
      partition: 9
    {{- end }}
  selector:
    matchLabels:
      app: {{ $name }}
  template:
    metadata:
      {{- include "ferrite.podMetadata" (list . $name "member") | nindent 6 }}
    spec:
      {{- include "ferrite.pod" . | nindent 6 }}
      {{- with .Values.priorityClass.name }}
      priorityClassName: {{ quote . }}
      {{- end }}
      serviceAccountName: {{ include "ferrite.account" . | quote }}
      # The API server would fill this field in, and a rollback to a revision without the account would keep it.
      serviceAccount: {{ include "ferrite.account" . | quote }}
      automountServiceAccountToken: true
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (dict "app" $name)) }}
          {{- if eq .Values.antiAffinity "preferred" }}
          {{- $term = dict "weight" 100 "podAffinityTerm" $term }}
          {{- end }}
          {{ .Values.antiAffinity }}DuringSchedulingIgnoredDuringExecution:
            {{- list $term | toYaml | nindent 12 }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" (eq (toString .Values.zoneSpread) "required") }}
          labelSelector:
            matchLabels:
              app: {{ $name }}
      # Announces the address, executes a restore or a recovery, and keeps the data of a replaced cluster from running.
      initContainers:
        - name: prepare
          {{- include "ferrite.container" . | nindent 10 }}
          command:
            {{- include "ferrite.command" (list . "prepare") | nindent 12 }}
            - --pod-uid=$(POD_UID)
            {{- if .Values.restore.enabled }}
            - --restore
            {{- end }}
          env:
            {{- include "ferrite.identityVariables" . | nindent 12 }}
            - name: POD_UID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.uid
            - name: RECORD
              valueFrom:
                configMapKeyRef:
                  name: {{ $name }}-state
                  key: record
                  optional: true
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/etcd
            {{- if .Values.tls.enabled }}
            {{- include "ferrite.pkiMount" . | nindent 12 }}
            {{- end }}
      containers:
        - name: etcd
          {{- include "ferrite.container" . | nindent 10 }}
          command:
            - etcd
          args:
            - --name=$(POD_NAME)
            - --initial-advertise-peer-urls={{ $scheme }}://$(POD_NAME).{{ $name }}-peers.$(NAMESPACE).svc:2380
            - --join={{ join "," $seeds }}
            {{- if not (contains "ETCD_INITIAL_CLUSTER_TOKEN" (toJson .Values.extraEnv)) }}
            - --initial-cluster-token={{ $name }}.$(NAMESPACE)
            {{- end }}
            - --peer-hosts-file=/etc/etcd/peers/hosts
            {{- if not .Values.autoRejoin }}
            - --auto-rejoin=false
            {{- end }}
            - --data-dir=/var/lib/etcd/data
            - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
            - --advertise-client-urls={{ $scheme }}://$(POD_NAME).{{ $name }}-peers.$(NAMESPACE).svc:2379
            - --listen-peer-urls={{ $scheme }}://0.0.0.0:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            {{- if include "ferrite.clusterSecret" . }}
            - --cluster-secret-file=/etc/etcd/pki/secret
            - --tls-san={{ $name }},{{ $name }}.$(NAMESPACE),{{ $name }}.$(NAMESPACE).svc,{{ $name }}.$(NAMESPACE).svc.cluster.local
              {{- range .Values.tls.extraNames }},{{ . }}{{ end }}
            {{- else if .Values.tls.enabled }}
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
            - name: ETCD_CLUSTER_SIZE
              valueFrom:
                configMapKeyRef:
                  name: {{ $name }}-size
                  key: members
                  optional: true
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with .Values.extraEnvFrom }}
            # The chart cannot see the variables below, and these outrank them.
            {{- range list "force-new-cluster" "auto-init" }}
            {{- if not (contains (print "--" .) (toJson $.Values.extraArgs)) }}
            - {name: ETCD_{{ upper . | replace "-" "_" }}, value: "false"}
            {{- end }}
            {{- end }}
          envFrom:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          # The controller reads the reason for a crash there.
          terminationMessagePolicy: FallbackToLogsOnError
          # Kubernetes stops all surplus pods at once, so their members leave the cluster first.
          lifecycle:
            preStop:
              exec:
                command:
                  {{- include "ferrite.command" (list . "leave") | nindent 18 }}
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
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 600
          # Readiness means that the member votes, has a leader, and that its disk responds.
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
            periodSeconds: 2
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
            - name: peers
              mountPath: /etc/etcd/peers
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        {{- if .Values.tls.enabled }}
        {{- include "ferrite.pkiVolume" (list . "member" "root") | nindent 8 }}
        {{- end }}
        # Each new pod and the controller write the addresses of the pods here, because DNS keeps old ones in its cache.
        - name: peers
          downwardAPI:
            items:
              - path: hosts
                fieldRef:
                  fieldPath: metadata.annotations['ferrite/hosts']
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        {{- include "ferrite.claim" .Values.storage | nindent 8 }}
