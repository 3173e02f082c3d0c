{{- /* Gives the pods from before an upgrade the policy that they had. The plain manifests leave it out, because their pods had none. */ -}}
{{- if include "ferrite.isClosedByDefault" . }}
{{- $name := include "ferrite.name" . }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-open-pods
  {{- include "ferrite.labels" (list $ $name "member") | nindent 2 }}
spec:
  # Selects no pod of a new installation.
  podSelector:
    matchLabels:
      app: {{ $name }}
    matchExpressions:
      - {key: ferrite/client-policy, operator: NotIn, values: [accepted]}
  policyTypes:
    - Ingress
  ingress:
    - ports:
        - port: 2379
    {{- include "ferrite.otherPorts" . | nindent 4 }}
{{- end }}
