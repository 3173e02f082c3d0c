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
#
# Written by `cargo xtask manifests` from the chart in deploy/helm.
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: "etcd"
  labels:
    app: etcd
    app.kubernetes.io/component: member
    app.kubernetes.io/instance: etcd
    app.kubernetes.io/name: ferrite
    app.kubernetes.io/version: 0.5.0
  # The pods of another namespace may need the class, such as those from which this release was copied.
  annotations:
    helm.sh/resource-policy: keep
# On a full node, pods with a lower priority are evicted first. This object is shared by all namespaces.
value: 1000000
description: Members of etcd
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: etcd
  labels:
    app: etcd
    app.kubernetes.io/component: member
    app.kubernetes.io/instance: etcd
    app.kubernetes.io/name: ferrite
    app.kubernetes.io/version: 0.5.0
spec:
  podSelector:
    matchLabels:
      app: etcd
      # Pods from before an upgrade lack this label, and keep their clients until you decide.
      ferrite/client-policy: accepted
  policyTypes:
    - Ingress
  ingress:
    - ports:
        - port: 2379
      from:
        # The pods of this namespace.
        - podSelector: {}
    - ports:
        - port: 2381
    # Without TLS, a caller of the peer port can read all data and change the membership.
    - ports:
        - port: 2380
      from:
        - podSelector:
            matchLabels:
              app: etcd
        - podSelector:
            matchLabels:
              app: etcd-controller
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: etcd
  labels:
    app: etcd
    app.kubernetes.io/component: member
    app.kubernetes.io/instance: etcd
    app.kubernetes.io/name: ferrite
    app.kubernetes.io/version: 0.5.0
spec:
  # `kubectl drain` evicts one member at a time, and waits until it is ready on another node.
  maxUnavailable: 1
  selector:
    matchLabels:
      app: etcd
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: "etcd-controller"
  labels:
    app: etcd
    app.kubernetes.io/component: controller
    app.kubernetes.io/instance: etcd
    app.kubernetes.io/name: ferrite
    app.kubernetes.io/version: 0.5.0
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: "etcd-member"
  labels:
    app: etcd
    app.kubernetes.io/component: member
    app.kubernetes.io/instance: etcd
    app.kubernetes.io/name: ferrite
    app.kubernetes.io/version: 0.5.0
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: etcd-controller
  labels:
    app: etcd
    app.kubernetes.io/component: controller
    app.kubernetes.io/instance: etcd
    app.kubernetes.io/name: ferrite
    app.kubernetes.io/version: 0.5.0
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: ["etcd"], verbs: [get]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], resourceNames: [data-etcd-0, data-etcd-1, data-etcd-2, data-etcd-3, data-etcd-4, data-etcd-5, data-etcd-6, data-etcd-7, data-etcd-8], verbs: [get]}
  - {apiGroups: [apps], resources: [statefulsets/status], resourceNames: ["etcd"], verbs: [patch]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [etcd-size, etcd-state], verbs: [get, patch]}
  # Some clusters demand this right for setting the owner.
  - {apiGroups: [""], resources: [configmaps], resourceNames: [etcd-state], verbs: [delete]}
  - {apiGroups: [""], resources: [configmaps], verbs: [create]}
  - {apiGroups: [""], resources: [pods], resourceNames: [etcd-0, etcd-1, etcd-2, etcd-3, etcd-4, etcd-5, etcd-6, etcd-7, etcd-8], verbs: [get, patch, delete]}
  - {apiGroups: [""], resources: [pods/eviction], resourceNames: [etcd-0, etcd-1, etcd-2, etcd-3, etcd-4, etcd-5, etcd-6, etcd-7, etcd-8], verbs: [create]}
  - {apiGroups: [apps], resources: [deployments], resourceNames: [etcd-controller], verbs: [get]}
  # The name of its own replica set is not known in advance.
  - {apiGroups: [apps], resources: [replicasets], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: etcd-member
  labels:
    app: etcd
    app.kubernetes.io/component: member
    app.kubernetes.io/instance: etcd
    app.kubernetes.io/name: ferrite
    app.kubernetes.io/version: 0.5.0
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: ["etcd"], verbs: [get]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], resourceNames: [data-etcd-0, data-etcd-1, data-etcd-2, data-etcd-3, data-etcd-4, data-etcd-5, data-etcd-6, data-etcd-7, data-etcd-8], verbs: [get]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [etcd-state], verbs: [get]}
  - {apiGroups: [""], resources: [pods], resourceNames: [etcd-0, etcd-1, etcd-2, etcd-3, etcd-4, etcd-5, etcd-6, etcd-7, etcd-8], verbs: [get, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: etcd-controller
  labels:
    app: etcd
    app.kubernetes.io/component: controller
    app.kubernetes.io/instance: etcd
    app.kubernetes.io/name: ferrite
    app.kubernetes.io/version: 0.5.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: etcd-controller
subjects:
  - kind: ServiceAccount
    name: "etcd-controller"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: etcd-member
  labels:
    app: etcd
    app.kubernetes.io/component: member
    app.kubernetes.io/instance: etcd
    app.kubernetes.io/name: ferrite
    app.kubernetes.io/version: 0.5.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: etcd-member
subjects:
  - kind: ServiceAccount
    name: "etcd-member"
---
apiVersion: v1
kind: Service
metadata:
  name: etcd-peers
  labels:
    app: etcd
    app.kubernetes.io/component: member
    app.kubernetes.io/instance: etcd
    app.kubernetes.io/name: ferrite
    app.kubernetes.io/version: 0.5.0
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
    app.kubernetes.io/component: member
    app.kubernetes.io/instance: etcd
    app.kubernetes.io/name: ferrite
    app.kubernetes.io/version: 0.5.0
spec:
  selector:
    app: etcd
  ports:
    - name: clients
      port: 2379
---
apiVersion: v1
kind: ConfigMap
metadata:
  # Kubernetes deletes the controller's record together with this object.
  name: etcd-size
  labels:
    app: etcd
    app.kubernetes.io/component: member
    app.kubernetes.io/instance: etcd
    app.kubernetes.io/name: ferrite
    app.kubernetes.io/version: 0.5.0
data:
  members: "3"
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: etcd
  labels:
    app: etcd
    app.kubernetes.io/component: member
    app.kubernetes.io/instance: etcd
    app.kubernetes.io/name: ferrite
    app.kubernetes.io/version: 0.5.0
  annotations:
    ferrite/values: "555fc5e59847dc79"
spec:
  serviceName: etcd-peers
  replicas: 3
  # Start all pods at once: a new cluster waits for all its members.
  podManagementPolicy: Parallel
  # Kubernetes replaces no pod. The controller does so when the cluster can lose its member.
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      partition: 9
  selector:
    matchLabels:
      app: etcd
  template:
    metadata:
      labels:
        app: etcd
        app.kubernetes.io/component: member
        app.kubernetes.io/instance: etcd
        app.kubernetes.io/name: ferrite
        ferrite/client-policy: accepted
      annotations:
        kubectl.kubernetes.io/default-container: etcd
        prometheus.io/port: "2381"
        prometheus.io/scrape: "true"
    spec:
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
      serviceAccountName: "etcd-member"
      # The API server would fill this field in, and a rollback to a revision without the account would keep it.
      serviceAccount: "etcd-member"
      automountServiceAccountToken: true
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - labelSelector:
                matchLabels:
                  app: etcd
              topologyKey: kubernetes.io/hostname
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: etcd
      # Announces the address, executes a restore or a recovery, and keeps the data of a replaced cluster from running.
      initContainers:
        - name: prepare
          image: "ferrite-etcd:0.5.0"
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop:
                - ALL
          command:
            - etcdutl
            - kubernetes
            - prepare
            - --name=etcd
            - --pod-uid=$(POD_UID)
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: POD_UID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.uid
            - name: RECORD
              valueFrom:
                configMapKeyRef:
                  name: etcd-state
                  key: record
                  optional: true
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 500m
              memory: 1Gi
          volumeMounts:
            - name: data
              mountPath: /var/lib/etcd
      containers:
        - name: etcd
          image: "ferrite-etcd:0.5.0"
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
            - --join=http://etcd-0.etcd-peers.$(NAMESPACE).svc:2380,http://etcd-1.etcd-peers.$(NAMESPACE).svc:2380,http://etcd-2.etcd-peers.$(NAMESPACE).svc:2380
            - --initial-cluster-token=etcd.$(NAMESPACE)
            - --peer-hosts-file=/etc/etcd/peers/hosts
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
            - name: ETCD_CLUSTER_SIZE
              valueFrom:
                configMapKeyRef:
                  name: etcd-size
                  key: members
                  optional: true
          # The controller reads the reason for a crash there.
          terminationMessagePolicy: FallbackToLogsOnError
          # Kubernetes stops all surplus pods at once, so their members leave the cluster first.
          lifecycle:
            preStop:
              exec:
                command:
                  - etcdutl
                  - kubernetes
                  - leave
                  - --name=etcd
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
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 600
          # Readiness means that the member votes, has a leader, and that its disk responds.
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
            periodSeconds: 2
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
            - name: peers
              mountPath: /etc/etcd/peers
      volumes:
        # Each new pod and the controller write the addresses of the pods here, because DNS keeps old ones in its cache.
        - name: peers
          downwardAPI:
            items:
              - path: hosts
                fieldRef:
                  fieldPath: metadata.annotations['ferrite/hosts']
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes:
          - ReadWriteOnce
        resources:
          requests:
            storage: 20Gi
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: etcd-controller
  labels:
    app: etcd-controller
    app.kubernetes.io/component: controller
    app.kubernetes.io/instance: etcd
    app.kubernetes.io/name: ferrite
    app.kubernetes.io/version: 0.5.0
spec:
  replicas: 1
  # The controller of an earlier revision is idle. So with an image that does not start, no member is replaced.
  strategy:
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  # The pod is ready when the cluster is as described, which a restore can delay for hours.
  progressDeadlineSeconds: 86400
  selector:
    matchLabels:
      app: etcd-controller
  template:
    metadata:
      labels:
        app: etcd-controller
        app.kubernetes.io/component: controller
        app.kubernetes.io/instance: etcd
        app.kubernetes.io/name: ferrite
    spec:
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
      serviceAccountName: etcd-controller
      automountServiceAccountToken: true
      priorityClassName: "etcd"
      containers:
        - name: controller
          image: "ferrite-etcd:0.5.0"
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop:
                - ALL
          command:
            - etcdutl
            - kubernetes
            - control
            - --name=etcd
            - --members=3
            - --values-digest=555fc5e59847dc79
            - --keep-open-pods
          env:
            - name: ETCDCTL_API
              value: "3"
            - name: ETCDCTL_ENDPOINTS
              value: http://etcd:2379
            - name: POD_TEMPLATE_HASH
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['pod-template-hash']
          readinessProbe:
            httpGet:
              path: /readyz
              port: 2381
            periodSeconds: 2
            failureThreshold: 1
          resources:
            limits:
              memory: 128Mi
            requests:
              cpu: 10m
              memory: 32Mi
