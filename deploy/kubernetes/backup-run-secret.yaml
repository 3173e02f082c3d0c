# A backup that saves every change of the cluster within ten seconds: docs/run/backup.md. For etcd-secret.yaml.
#
#   kubectl apply -f backup-run-secret.yaml
#   kubectl exec deploy/etcd-backup-run -- etcdutl backup list /var/lib/etcd-backup
#
# For a bucket, replace the path in `args` by s3://bucket/path, and give the pod the credentials: a service account with
# a role, or a secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. The volume then holds temporary files only.
#
# Written by `cargo xtask manifests` from the chart in deploy/helm.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: etcd-backup-run
  labels:
    app: etcd-backup-run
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
      storage: 50Gi
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: etcd-backup-run
  labels:
    app: etcd-backup-run
    app.kubernetes.io/component: backup
    app.kubernetes.io/instance: etcd
    app.kubernetes.io/name: ferrite
    app.kubernetes.io/version: 0.5.0
spec:
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app: etcd-backup-run
  template:
    metadata:
      labels:
        app: etcd-backup-run
        app.kubernetes.io/component: backup
        app.kubernetes.io/instance: etcd
        app.kubernetes.io/name: ferrite
      annotations:
        prometheus.io/port: "2389"
        prometheus.io/scrape: "true"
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
      # Before it stops, the backup saves the last changes.
      terminationGracePeriodSeconds: 60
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
          command:
            - etcdutl
            - backup
            - run
          args:
            - "/var/lib/etcd-backup"
            - --listen-metrics=0.0.0.0:2389
          env:
            - name: ETCDCTL_API
              value: "3"
            - name: ETCDCTL_ENDPOINTS
              value: https://etcd:2379
            - name: ETCDCTL_CLUSTER_SECRET_FILE
              value: /etc/etcd/pki/secret
            # The root file system is read-only. All commands, also those of `kubectl exec`, keep their temporary files here.
            - name: TMPDIR
              value: /var/lib/etcd-backup
          ports:
            - name: metrics
              containerPort: 2389
          # No liveness probe: a restart does not help if the store or the cluster cannot be reached.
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
            claimName: etcd-backup-run
        - name: pki
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: "etcd-cluster-secret"
                  items:
                    - key: secret
                      path: secret
