# Three members in Kubernetes with TLS from one secret. A job creates the secret etcd-cluster-secret, unless it exists.
#
#   kubectl apply -f etcd-secret.yaml
#   kubectl rollout status deployment/etcd-controller
#   kubectl exec etcd-0 -- etcdctl endpoint health --cluster
#
# Clients in the cluster: https://etcd:2379. Adapt the namespace, image, storage, memory and quota. Each application needs a
# certificate. Everyone who may read the secret or exec into the pods can issue one, and has the rights of root.
#
#   (umask 077; kubectl get secret etcd-cluster-secret -o jsonpath='{.data.secret}' | base64 -d >cluster.secret)
#   etcdctl --cluster-secret-file=cluster.secret cert issue app
#
# A pod that has lost its volume rejoins by itself. Backups: backup-run-secret.yaml. The manual is docs/start/kubernetes.md.
priorityClass:
  name: etcd
  create: true
tls:
  enabled: true
