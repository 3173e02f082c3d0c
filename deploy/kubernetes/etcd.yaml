# Three members in Kubernetes without TLS, for a trusted network. With TLS: etcd-tls.yaml.
#
#   kubectl apply -f etcd.yaml
#   kubectl rollout status statefulset/etcd
#   kubectl exec etcd-0 -- etcdctl endpoint health --cluster
#
# Clients in the cluster: http://etcd:2379. Adapt the namespace, image, storage, memory and quota.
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
            - --initial-advertise-peer-urls=http://$(POD_NAME).etcd-peers.$(NAMESPACE).svc:2380
            - --initial-cluster=etcd-0=http://etcd-0.etcd-peers.$(NAMESPACE).svc:2380,etcd-1=http://etcd-1.etcd-peers.$(NAMESPACE).svc:2380,etcd-2=http://etcd-2.etcd-peers.$(NAMESPACE).svc:2380
            - --initial-cluster-token=etcd-in-kubernetes
            # Members with data ignore this flag, and with --auto-rejoin so does a member whose cluster exists.
            - --initial-cluster-state=new
            - --auto-rejoin=true
            - --data-dir=/var/lib/etcd/data
            - --listen-client-urls=http://0.0.0.0:2379
            - --advertise-client-urls=http://$(POD_NAME).etcd-peers.$(NAMESPACE).svc:2379
            - --listen-peer-urls=http://0.0.0.0:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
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
              value: http://localhost:2379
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
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes:
          - ReadWriteOnce
        resources:
          requests:
            storage: 20Gi
