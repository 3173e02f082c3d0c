# Three members in Kubernetes without TLS, for a trusted network. With TLS: etcd-tls.yaml.
#
#   kubectl apply -f etcd.yaml
#   kubectl rollout status deployment/etcd-controller
#   kubectl exec etcd-0 -- etcdctl endpoint health --cluster
#
# Clients in the cluster: http://etcd:2379. Adapt the namespace, image, storage, memory and quota.
#
# A pod that has lost its volume rejoins by itself. Backups: backup-run.yaml. The manual is docs/start/kubernetes.md.
priorityClass:
  name: etcd
  create: true
networkPolicy:
  enabled: false
