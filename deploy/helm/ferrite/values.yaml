# The manual is docs/kubernetes.md in Ferrite's repository. values.schema.json refuses unknown names.

# The name of the StatefulSet and of the service for clients. The default is the name of the release.
fullnameOverride: ""

# The number of members. On a running cluster, `helm upgrade` refuses another number and prints the steps.
members: 3
# Set this to the new number when these steps say so.
confirmMembers: 0

image:
  repository: ferrite-etcd
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of secrets.
  pullSecrets: []

# The volume of each member. Kubernetes does not change these values of an existing StatefulSet.
storage:
  size: 20Gi
  # The default is the cluster's default class.
  className: ""

# The largest size of the database. The volume needs room for two databases and the log.
quotaBytes: 8589934592
# How long old revisions are kept.
compactionRetention: 1h
# A member that has lost its volume gets a new ID and copies the data of the others.
autoRejoin: true
# More flags of etcd, such as --election-timeout=2000.
extraArgs: []

resources:
  requests:
    cpu: 500m
    memory: 1Gi
  limits:
    memory: 2Gi

# required: never two members on one node. preferred: for clusters with fewer nodes than members.
antiAffinity: required
nodeSelector: {}
tolerations: []
podAnnotations: {}
priorityClass:
  name: ""
  # Create the class. It is shared by all namespaces.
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
  # Let only members reach the peer port. The other ports stay open.
  enabled: true

tls:
  # TLS for clients and between members, with either existingSecret or certManager. It cannot be switched later.
  enabled: false
  # Clients need a certificate of the same CA.
  clientCertAuth: true
  # A secret with ca.crt, member.crt, member.key, root.crt and root.key.
  existingSecret: ""
  certManager:
    enabled: false
    # The name and kind of an issuer that provides ca.crt. The default is a new CA for this cluster alone.
    issuerRef: {}
    # More names in the members' certificate.
    dnsNames: []

auth:
  # After the installation, a job creates the user root and enables authentication.
  enabled: false
  # A secret with root's password in the key `password`.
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

# Saves files in etcd's snapshot format to a volume, and keeps them for two weeks.
snapshots:
  enabled: false
  schedule: "15 */6 * * *"
  storage:
    size: 20Gi
    className: ""
    accessModes:
      - ReadWriteOnce

# Fills the empty volumes of a new installation from a continuous backup.
restore:
  enabled: false
  # Either a bucket, or a claim with the backup that the nodes of all members can mount at once.
  place: ""
  existingClaim: ""
  # Required, so that all members restore the same state. `etcdutl backup list` shows the revisions.
  revision: 0
  credentialsSecret: ""
  serviceAccountName: ""
  # For an encrypted backup: a secret with the private key in `key.txt`.
  identitySecret: ""
  # More flags of `etcdutl backup restore`, such as --series=2.
  extraArgs: []

# Objects for the Prometheus operator. Without it, the pods have the annotations prometheus.io/scrape and prometheus.io/port.
prometheus:
  podMonitor: false
  rules: false
  # The labels by which your Prometheus selects these objects.
  labels: {}
