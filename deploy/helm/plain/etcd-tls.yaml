# Three members in Kubernetes with TLS from your own certificates. etcd-secret.yaml needs no certificates.
#
# The secret etcd-tls contains five files from one CA. All members share one certificate, with the common name etcd-member, for
# serverAuth and clientAuth. In another namespace than `default`, change its names:
#
#   DNS:*.etcd-peers.default.svc, DNS:etcd, DNS:etcd.default.svc, DNS:localhost, IP:127.0.0.1
#
# The other certificate has the common name root, for clientAuth.
#
#   kubectl create secret generic etcd-tls \
#     --from-file=ca.crt=pki/ca.crt \
#     --from-file=member.crt=pki/member.crt --from-file=member.key=pki/member.key \
#     --from-file=root.crt=pki/root.crt --from-file=root.key=pki/root.key
#
# Do not add the key of the CA: anyone with it can issue certificates. root.key is for etcdctl in the pods and for
# backups, so everyone who may exec into the pods has the rights of root. Then:
#
#   kubectl apply -f etcd-tls.yaml
#   kubectl rollout status deployment/etcd-controller
#   kubectl exec etcd-0 -- etcdctl endpoint health --cluster
#
# Clients in the cluster: https://etcd:2379. Adapt the namespace, image, storage, memory and quota.
#
# A pod that has lost its volume rejoins by itself. Backups: backup-run.yaml. The manual is docs/start/kubernetes.md.
priorityClass:
  name: etcd
  create: true
networkPolicy:
  enabled: false
tls:
  enabled: true
  existingSecret: etcd-tls
