# Three members in Kubernetes without TLS, for a trusted network. With TLS: etcd-secret.yaml.
#
#   kubectl apply -f etcd.yaml
#   kubectl rollout status deployment/etcd-controller
#   kubectl exec etcd-0 -- etcdctl endpoint health --cluster
#
# Clients in the same namespace: http://etcd:2379. Adapt the namespace, image, storage, memory and quota.
#
# To admit the clients of the namespace `shop`, add this line below `- podSelector: {}` in the network policy etcd:
#
#   - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: shop}}
#
# If you apply this file to a running cluster that has no such policy, its pods stay open and are not upgraded, until you run:
#
#   kubectl label pods -l app=etcd ferrite/client-policy=accepted
#
# A pod that has lost its volume rejoins by itself. Backups: backup-run.yaml. The manual is docs/start/kubernetes.md.
priorityClass:
  name: etcd
  create: true
