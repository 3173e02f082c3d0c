# A backup that saves every change of the cluster within ten seconds: docs/run/backup.md. For etcd-secret.yaml.
#
#   kubectl apply -f backup-run-secret.yaml
#   kubectl exec deploy/etcd-backup-run -- etcdutl backup list /var/lib/etcd-backup
#
# For a bucket, replace the path in `args` by s3://bucket/path, and give the pod the credentials: a service account with
# a role, or a secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. The volume then holds temporary files only.
tls:
  enabled: true
backup:
  enabled: true
