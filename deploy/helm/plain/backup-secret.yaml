# Saves a backup of all keys every six hours to a separate volume, and keeps the files for two weeks. For etcd-secret.yaml.
#
#   kubectl apply -f backup-secret.yaml
#   kubectl create job --from=cronjob/etcd-backup etcd-backup-now
#   kubectl logs job/etcd-backup-now
#
# Copy the files to another place. To be alerted when backups stop, use kube-state-metrics and
# the rule EtcdBackupJobFailing in docs/prometheus/alerts.yml.
tls:
  enabled: true
snapshots:
  enabled: true
