# Three members in Kubernetes with TLS for clients and members.
#
# The secret etcd-tls contains five files. Create the CA and the function `certificate` as in operations.md, step 2. All members
# share one certificate. In another namespace than `default`, change the names in it:
#
#   certificate member etcd-member 'subjectAltName=DNS:*.etcd-peers.default.svc,DNS:etcd,DNS:etcd.default.svc,DNS:localhost,IP:127.0.0.1'
#   certificate root root
#   kubectl create secret generic etcd-tls \
#     --from-file=ca.crt=pki/ca.crt \
#     --from-file=member.crt=pki/member.crt --from-file=member.key=pki/member.key \
#     --from-file=root.crt=pki/root.crt --from-file=root.key=pki/root.key
#
# Do not add the whole directory pki/: anyone with ca.key can issue certificates. root.key is for etcdctl in the pods and for
# backups, so everyone who may exec into the pods has the rights of root. Then:
#
#   kubectl apply -f etcd-tls.yaml
#   kubectl rollout status statefulset/etcd
#   kubectl exec etcd-0 -- etcdctl endpoint health --cluster
#
# Clients in the cluster: https://etcd:2379. Adapt the namespace, image, storage, memory and quota.
#
# A pod that has lost its volume rejoins by itself. Backups: backup-run.yaml. The manual is docs/kubernetes.md.
#
# Written by `cargo xtask manifests` from the chart in deploy/helm.
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: "etcd"
# On a full node, pods with a lower priority are evicted first. This object is shared by all namespaces.
value: 1000000
description: Members of etcd
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: etcd
spec:
  # `kubectl drain` evicts one member at a time, and waits until it is ready on another node.
  maxUnavailable: 1
  selector:
    matchLabels:
      app: etcd
---
apiVersion: v1
kind: Service
metadata:
  name: etcd-peers
  labels:
    app: etcd
spec:
  # Gives each pod a DNS name before it is ready. Members need these names to find each other, and are ready only after that.
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app: etcd
  ports:
    - name: clients
      port: 2379
    - name: peers
      port: 2380
---
apiVersion: v1
kind: Service
metadata:
  name: etcd
  labels:
    app: etcd
spec:
  selector:
    app: etcd
  ports:
    - name: clients
      port: 2379
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: etcd
  labels:
    app: etcd
spec:
  serviceName: etcd-peers
  replicas: 3
  # Start all pods at once: a new cluster waits for all its members.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      app: etcd
  template:
    metadata:
      labels:
        app: etcd
      annotations:
        prometheus.io/port: "2381"
        prometheus.io/scrape: "true"
    spec:
      automountServiceAccountToken: false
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
      priorityClassName: "etcd"
      terminationGracePeriodSeconds: 30
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - labelSelector:
                matchLabels:
                  app: etcd
              topologyKey: kubernetes.io/hostname
      # Also use different zones, where there are any.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: etcd
      containers:
        - name: etcd
          image: "ferrite-etcd:0.2.0"
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop:
                - ALL
          command:
            - etcd
          args:
            - --name=$(POD_NAME)
            - --initial-advertise-peer-urls=https://$(POD_NAME).etcd-peers.$(NAMESPACE).svc:2380
            - --initial-cluster=etcd-0=https://etcd-0.etcd-peers.$(NAMESPACE).svc:2380,etcd-1=https://etcd-1.etcd-peers.$(NAMESPACE).svc:2380,etcd-2=https://etcd-2.etcd-peers.$(NAMESPACE).svc:2380
            - --initial-cluster-token=etcd-in-kubernetes
            # Members with data ignore this flag, and with --auto-rejoin so does a member whose cluster exists.
            - --initial-cluster-state=new
            - --auto-rejoin=true
            - --data-dir=/var/lib/etcd/data
            - --listen-client-urls=https://0.0.0.0:2379
            - --advertise-client-urls=https://$(POD_NAME).etcd-peers.$(NAMESPACE).svc:2379
            - --listen-peer-urls=https://0.0.0.0:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --cert-file=/etc/etcd/pki/member.crt
            - --key-file=/etc/etcd/pki/member.key
            - --client-cert-auth=true
            - --trusted-ca-file=/etc/etcd/pki/ca.crt
            - --peer-cert-file=/etc/etcd/pki/member.crt
            - --peer-key-file=/etc/etcd/pki/member.key
            - --peer-client-cert-auth=true
            - --peer-trusted-ca-file=/etc/etcd/pki/ca.crt
            # The address of a pod changes, so members identify each other by the common name.
            - --peer-cert-allowed-cn=etcd-member
            - --peer-skip-client-san-verification=true
            - --quota-backend-bytes=8589934592
            - --auto-compaction-mode=periodic
            - --auto-compaction-retention=1h
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: ETCDCTL_API
              value: "3"
            - name: ETCDCTL_ENDPOINTS
              value: https://localhost:2379
            - name: ETCDCTL_CACERT
              value: /etc/etcd/pki/ca.crt
            - name: ETCDCTL_CERT
              value: /etc/etcd/pki/root.crt
            - name: ETCDCTL_KEY
              value: /etc/etcd/pki/root.key
          ports:
            - name: clients
              containerPort: 2379
            - name: peers
              containerPort: 2380
            - name: metrics
              containerPort: 2381
          # Liveness only means that the process responds, also while it waits for other members or reads a long log.
          livenessProbe:
            httpGet:
              path: /livez
              port: metrics
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          startupProbe:
            httpGet:
              path: /livez
              port: metrics
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 120
          # Readiness means that the member votes, has a leader, and that its disk responds.
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
          # The member derives the sizes of its buffers from the memory limit.
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 500m
              memory: 1Gi
          volumeMounts:
            - name: data
              mountPath: /var/lib/etcd
            - name: pki
              mountPath: /etc/etcd/pki
              readOnly: true
      volumes:
        - name: pki
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: "etcd-tls"
                  items:
                    - key: ca.crt
                      path: ca.crt
                    - key: member.crt
                      path: member.crt
                    - key: member.key
                      path: member.key
              - secret:
                  name: "etcd-tls"
                  items:
                    - key: root.crt
                      path: root.crt
                    - key: root.key
                      path: root.key
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes:
          - ReadWriteOnce
        resources:
          requests:
            storage: 20Gi
