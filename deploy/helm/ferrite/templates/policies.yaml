{{- $name := include "ferrite.name" . -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  {{- include "ferrite.labels" (list $ $name "member") | nindent 2 }}
spec:
  # `kubectl drain` evicts one member at a time, and waits until it is ready on another node.
  maxUnavailable: 1
  selector:
    matchLabels:
      app: {{ $name }}
{{- if .Values.priorityClass.create }}
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: {{ quote .Values.priorityClass.name }}
  {{- include "ferrite.labels" (list $ $name "member") | nindent 2 }}
  # The pods of another namespace may need the class, such as those from which this release was copied.
  annotations:
    helm.sh/resource-policy: keep
# On a full node, pods with a lower priority are evicted first. This object is shared by all namespaces.
value: 1000000
description: Members of etcd
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  {{- include "ferrite.labels" (list $ $name "member") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      app: {{ $name }}
  policyTypes:
    - Ingress
  ingress:
    - ports:
        - port: 2379
        - port: 2381
    # Without TLS, a caller of the peer port can read all data and change the membership.
    - ports:
        - port: 2380
      from:
        - podSelector:
            matchLabels:
              app: {{ $name }}
        - podSelector:
            matchLabels:
              app: {{ $name }}-controller
    {{- if .Values.restore.enabled }}
    - ports:
        - port: 2382
      from:
        - podSelector:
            matchLabels:
              app: {{ $name }}-restore
    {{- end }}
{{- end }}
