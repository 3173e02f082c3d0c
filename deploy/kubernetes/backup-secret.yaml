# Saves a backup of all keys every six hours to a separate volume, and keeps the files for two weeks. For etcd-secret.yaml.
#
#   kubectl apply -f backup-secret.yaml
#   kubectl create job --from=cronjob/etcd-backup etcd-backup-now
#   kubectl logs job/etcd-backup-now
#
# Copy the files to another place. To be alerted when backups stop, use kube-state-metrics and
# the rule EtcdBackupJobFailing in docs/prometheus/alerts.yml.
#
# Written by `cargo xtask manifests` from the chart in deploy/helm.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: etcd-backup
  labels:
    app: etcd-backup
    app.kubernetes.io/component: backup
    app.kubernetes.io/instance: etcd
    app.kubernetes.io/name: ferrite
    app.kubernetes.io/version: 0.5.0
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
spec:
  accessModes:
    - ReadWriteOnce
  resources:
    requests:
      storage: 20Gi
---
apiVersion: batch/v1
kind: Job
metadata:
  name: etcd-bind-54a5d9f3
  labels:
    app: etcd-bind
    app.kubernetes.io/component: bind
    app.kubernetes.io/instance: etcd
    app.kubernetes.io/name: ferrite
    app.kubernetes.io/version: 0.5.0
spec:
  # At this limit, Kubernetes would delete the pod with its log.
  backoffLimit: 1000
  template:
    metadata:
      labels:
        app: etcd-bind
        app.kubernetes.io/component: bind
        app.kubernetes.io/instance: etcd
        app.kubernetes.io/name: ferrite
    spec:
      # Without this, a service `etcd` would set variables such as ETCD_PORT, which etcd takes for flags.
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      automountServiceAccountToken: false
      restartPolicy: OnFailure
      containers:
        - name: bind
          image: "ferrite-etcd:0.5.0"
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop:
                - ALL
          command:
            - etcdutl
            - version
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 100m
              memory: 64Mi
      volumes:
        - name: backups
          persistentVolumeClaim:
            claimName: etcd-backup
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: etcd-backup
  labels:
    app: etcd-backup
    app.kubernetes.io/component: snapshots
    app.kubernetes.io/instance: etcd
    app.kubernetes.io/name: ferrite
    app.kubernetes.io/version: 0.5.0
spec:
  schedule: "15 */6 * * *"
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 3600
  failedJobsHistoryLimit: 3
  successfulJobsHistoryLimit: 1
  jobTemplate:
    metadata:
      labels:
        app: etcd-backup
        app.kubernetes.io/component: snapshots
        app.kubernetes.io/instance: etcd
        app.kubernetes.io/name: ferrite
        app.kubernetes.io/version: 0.5.0
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 3600
      template:
        metadata:
          labels:
            app: etcd-backup
            app.kubernetes.io/component: snapshots
            app.kubernetes.io/instance: etcd
            app.kubernetes.io/name: ferrite
        spec:
          # Without this, a service `etcd` would set variables such as ETCD_PORT, which etcd takes for flags.
          enableServiceLinks: false
          securityContext:
            fsGroup: 65532
            fsGroupChangePolicy: OnRootMismatch
            runAsGroup: 65532
            runAsNonRoot: true
            runAsUser: 65532
            seccompProfile:
              type: RuntimeDefault
          automountServiceAccountToken: false
          restartPolicy: Never
          containers:
            - name: backup
              image: "ferrite-etcd:0.5.0"
              imagePullPolicy: IfNotPresent
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities:
                  drop:
                    - ALL
              # The file is renamed when it is complete, so that every .db file is.
              command:
                - /bin/sh
                - -ec
                - |
                  now=$(date -u +%Y%m%dT%H%M%SZ)
                  cd /var/lib/etcd-backup
                  find . -maxdepth 1 -name "*.part" -delete
                  # Without a member, fail here: at the job's deadline the pod is deleted with its log.
                  etcdctl endpoint status --dial-timeout=5m --command-timeout=5m
                  etcdutl kubernetes prune
                  etcdctl snapshot save "$now.part"
                  etcdutl snapshot status "$now.part"
                  etcdutl backup rotate "$now.part"
              env:
                - name: ETCDCTL_API
                  value: "3"
                - name: ETCDCTL_ENDPOINTS
                  value: https://etcd:2379
                - name: ETCDCTL_CLUSTER_SECRET_FILE
                  value: /etc/etcd/pki/secret
              resources:
                limits:
                  memory: 512Mi
                requests:
                  cpu: 100m
                  memory: 64Mi
              volumeMounts:
                - name: backups
                  mountPath: /var/lib/etcd-backup
                - name: pki
                  mountPath: /etc/etcd/pki
                  readOnly: true
          volumes:
            - name: backups
              persistentVolumeClaim:
                claimName: etcd-backup
            - name: pki
              projected:
                defaultMode: 0440
                sources:
                  - secret:
                      name: "etcd-cluster-secret"
                      items:
                        - key: secret
                          path: secret
