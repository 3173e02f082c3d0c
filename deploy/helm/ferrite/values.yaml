# The manual is docs/start/kubernetes.md in Ferrite's repository. values.schema.json refuses unknown names.

# The name of the StatefulSet and of the service for clients. The default is the name of the release.
fullnameOverride: ""
# Makes that name RELEASE-NAME, as a subchart needs it. Another name is another cluster, with other volumes.
nameOverride: ""
# Labels of all objects.
commonLabels: {}

# The number of members. It may change at any time, and outranks `etcdctl cluster resize`.
members: 3

image:
  repository: ferrite-etcd
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of secrets. Without any, Helm takes those of the default service account. Tools that only render the chart cannot.
  pullSecrets: []

# The volume of each member. To grow it, follow the steps in the manual.
storage:
  size: 20Gi
  # The default is the cluster's default class.
  className: ""

# The largest size of the database. The volume needs room for two databases and the log.
quotaBytes: 8589934592
# How long old revisions are kept.
compactionRetention: 1h
# A member that has lost its volume gets a new ID and copies the data of the others. If false, it waits for `etcdctl member remove`.
autoRejoin: true
# More flags of etcd, such as --election-timeout=2000. An --initial-cluster-token must contain $(NAMESPACE), which keeps the pods of a
# restored namespace out of this cluster.
extraArgs: []
# Items of `env`, `envFrom`, `volumes` and `volumeMounts` for the members.
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []

service:
  # ClusterIP, which is the default, NodePort or LoadBalancer.
  type: ""
  annotations: {}
  nodePort: 0
  loadBalancerSourceRanges: []

# The account of the members. Its default name is NAME-member.
serviceAccount:
  create: true
  name: ""
  annotations: {}
rbac:
  # If false, an administrator must create the roles of templates/access.yaml.
  create: true
  # Lets the controller run a surplus voter again that could not leave. A right to create pods reaches every secret and every service
  # account of the namespace.
  createPods: false
# Use OnDelete if you may not grant `patch` on statefulsets/status. With both, the controller replaces the pods.
# With OnDelete, `kubectl rollout status statefulset` does not work, and a deleted pod gets a new image at once, even a broken one.
updateStrategy: RollingUpdate

# For the pods of all jobs. A sidecar that never ends keeps a job from completing, so switch a service mesh off here.
jobs:
  podAnnotations: {}
  podLabels: {}

controller:
  podAnnotations: {}
  podLabels: {}
  resources:
    requests:
      cpu: 10m
      memory: 32Mi
    limits:
      memory: 128Mi

resources:
  requests:
    cpu: 500m
    memory: 1Gi
  limits:
    memory: 2Gi

# required: never two members on one node. preferred: for clusters with fewer nodes than members.
antiAffinity: required
# required: a pod waits rather than spreading the members unevenly. Nodes without a zone are then not used.
zoneSpread: preferred
# The leadership moves to a member in this zone once the cluster has been healthy for 15 seconds.
leaderZone: ""
nodeSelector: {}
tolerations: []
# For the pods of the members.
podAnnotations: {}
# For all pods. Those under `jobs`, `controller` and `backup` outrank them.
podLabels: {}
priorityClass:
  name: ""
  # Create the class. It is shared by all namespaces, and `helm uninstall` keeps it. In other releases, set only the name.
  create: false

# Set an ID to null where the platform chooses it, as OpenShift does.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

networkPolicy:
  # Only members and the controller reach the peer port. The port of the metrics, 2381, stays open.
  # The policy has an effect only if your network plugin enforces policies.
  enabled: true
  # Who reaches the client port besides the pods of this namespace: names of namespaces, ranges such as 10.0.0.0/8, or "*" for all.
  # If the list is empty and clients need a certificate, the port is open. A change restarts no member.
  # The policy may see a client from outside Kubernetes under the address of a node.
  clients: []

tls:
  # TLS for clients and between members, from the cluster secret, unless existingSecret or certManager is set. An upgrade cannot switch it.
  enabled: false
  # A secret with the output of `etcdctl cluster secret` in the key `secret`. By default, a job creates NAME-cluster-secret once.
  # If the pods wait for that, read `kubectl logs -l app=NAME-secret`.
  clusterSecret: ""
  # With the cluster secret: more names and addresses in the members' certificates.
  extraNames: []
  # Clients need a certificate of the same CA. The cluster secret always demands one.
  clientCertAuth: true
  # Your own certificates: a secret with ca.crt, member.crt, member.key, root.crt and root.key.
  existingSecret: ""
  certManager:
    enabled: false
    # The name and kind of an issuer that provides ca.crt. The default is a new CA for this cluster alone.
    issuerRef: {}
    # More names in the members' certificate.
    dnsNames: []

auth:
  # After the installation, the job NAME-auth creates the user root and enables authentication. Until then, clients need no login.
  # Set this also if you have enabled authentication yourself, because the controller must log in. Run `etcdctl auth disable` before you
  # unset it. A rollback does not delete a job that waits, so delete that job too.
  enabled: false
  # A secret with root's password in the key `password`. With the cluster secret, root needs no password.
  # To change the password, run `etcdctl user passwd root`, update the secret, and run
  # `kubectl rollout restart statefulset,deployment -l app.kubernetes.io/instance=RELEASE`.
  existingSecret: ""

# Saves every change within ten seconds.
backup:
  enabled: false
  # s3://bucket/path, gs://bucket/path or az://container/path. The default is the volume below.
  place: ""
  # A secret whose keys become variables, such as AWS_ACCESS_KEY_ID.
  credentialsSecret: ""
  # An existing service account with access to the bucket.
  serviceAccountName: ""
  # More flags of `etcdutl backup run`, such as --encrypt-to=age1… or --keep=30d.
  extraArgs: []
  podAnnotations: {}
  podLabels: {}
  # With a bucket, the volume holds temporary files only.
  storage:
    size: 50Gi
    className: ""
    accessModes:
      - ReadWriteOnce
  resources:
    requests:
      cpu: 100m
      memory: 64Mi
    limits:
      memory: 512Mi

# Saves files in etcd's snapshot format to a volume, and keeps them for two weeks, or until the volume is full. The newest one stays.
# A job gives up after four attempts or an hour. With kube-state-metrics, the alert EtcdBackupJobFailing reports that.
snapshots:
  enabled: false
  schedule: "15 */6 * * *"
  # If the cluster may have lost its data, the job fails and keeps the earlier snapshots. If the data is right after all, set this to
  # the time in the log of the failed job, such as 20260131T181500Z.
  accept: ""
  storage:
    size: 20Gi
    className: ""
    accessModes:
      - ReadWriteOnce

# Makes a new cluster from one pod, once, after the quorum is lost for good. Writes that it lacks are lost.
recovery:
  # The name of that pod, such as etcd-0.
  survivor: ""
  # Raise this to recover from the same pod again.
  attempt: 1

# Fills the empty volumes of a new installation from a backup, once. It is ignored if a member has run, or if a claim has data.
restore:
  enabled: false
  # Either a bucket, or a claim with the backup. Only the job mounts that claim, on the node of a backup pod that uses it.
  place: ""
  existingClaim: ""
  # The name of a snapshot in that claim, or `latest` for the newest one of `snapshots`. The default is a continuous backup.
  snapshot: ""
  # The default is the last saved change. `etcdutl backup list` shows the revisions.
  revision: 0
  credentialsSecret: ""
  serviceAccountName: ""
  # For an encrypted backup: a secret with the private key in `key.txt`.
  identitySecret: ""
  # More flags of `etcdutl backup restore`, such as --series=2, or of `etcdutl snapshot restore`.
  extraArgs: []

# Objects for the Prometheus operator. Without it, the pods have the annotations prometheus.io/scrape and prometheus.io/port.
prometheus:
  # The members' metrics get the label job="etcd/NAMESPACE/NAME".
  podMonitor: false
  # The alert rules of docs/prometheus/alerts.yml, for this release.
  rules: false
  # The labels by which your Prometheus selects these objects.
  labels: {}
