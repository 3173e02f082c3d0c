# Saves a backup of all keys every six hours to a separate volume, and keeps the files for two weeks. For etcd-tls.yaml. With
# etcd.yaml, use http:// in the endpoint, and remove the three variables of certificates and the volume pki.
#
#   kubectl apply -f backup.yaml
#   kubectl create job --from=cronjob/etcd-backup etcd-backup-now
#   kubectl logs job/etcd-backup-now
#
# Copy the files to another place. To be alerted when backups stop, use kube-state-metrics and
# the rule EtcdBackupJobFailing in docs/prometheus/alerts.yml.
tls:
  enabled: true
  existingSecret: etcd-tls
snapshots:
  enabled: true
