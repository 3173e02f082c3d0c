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
{{- $clients := .Values.networkPolicy.clients | default list }}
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
      {{- if include "ferrite.isClosedByDefault" . }}
      # Pods from before an upgrade lack this label, and keep their clients until you decide.
      ferrite/client-policy: accepted
      {{- end }}
  policyTypes:
    - Ingress
  ingress:
    - ports:
        - port: 2379
      {{- if or (include "ferrite.isClosedByDefault" .) (and $clients (not (has "*" $clients))) }}
      from:
        # The pods of this namespace.
        - podSelector: {}
        {{- range $clients }}
        {{- if contains "/" . }}
        - ipBlock: {cidr: {{ quote . }}}
        {{- else }}
        - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: {{ quote . }}}}
        {{- end }}
        {{- end }}
      {{- end }}
    {{- include "ferrite.otherPorts" . | nindent 4 }}
{{- end }}
