{{- /* The service accounts and their rights. Each right names its objects, where Kubernetes allows that. */ -}}
{{- $name := include "ferrite.name" . -}}
{{- $account := .Values.serviceAccount | default dict -}}
{{- $pods := list -}}
{{- $claims := list -}}
{{- range until 9 -}}
{{- $pods = append $pods (printf "%s-%d" $name .) -}}
{{- $claims = append $claims (printf "data-%s-%d" $name .) -}}
{{- end -}}
{{- $holders := dict "controller" (list (printf "%s-controller" $name)) "member" (list (include "ferrite.account" .)) -}}
{{- if .Values.restore.enabled -}}
{{- $_ := set $holders "member" (append $holders.member .Values.restore.serviceAccountName | compact | uniq) -}}
{{- end -}}
{{- if include "ferrite.createsSecret" . -}}
{{- $_ := set $holders "secret" (list (printf "%s-secret" $name)) -}}
{{- end -}}
{{- range $role, $accounts := $holders }}
{{- if or (ne $role "member") (dig "create" true $account) }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ first $accounts | quote }}
  {{- include "ferrite.labels" (list $ $name $role) | nindent 2 }}
  {{- if and (eq $role "member") $account.annotations }}
  annotations:
    {{- toYaml $account.annotations | nindent 4 }}
  {{- end }}
{{- end }}
{{- if dig "create" true ($.Values.rbac | default dict) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-{{ $role }}
  {{- include "ferrite.labels" (list $ $name $role) | nindent 2 }}
rules:
  {{- if eq $role "secret" }}
  # The job can neither read nor change any secret.
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}-state], verbs: [get]}
  {{- else }}
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ quote $name }}], verbs: [get]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], resourceNames: [{{ join ", " $claims }}], verbs: [get]}
  {{- if eq $role "member" }}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}-state], verbs: [get]}
  - {apiGroups: [""], resources: [pods], resourceNames: [{{ join ", " $pods }}], verbs: [get, patch]}
  {{- else }}
  {{- if ne (toString $.Values.updateStrategy) "OnDelete" }}
  - {apiGroups: [apps], resources: [statefulsets/status], resourceNames: [{{ quote $name }}], verbs: [patch]}
  {{- end }}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}-size, {{ $name }}-state], verbs: [get, patch]}
  # Some clusters demand this right for setting the owner.
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}-state], verbs: [delete]}
  - {apiGroups: [""], resources: [configmaps], verbs: [create]}
  {{- if ($.Values.rbac).createPods }}
  - {apiGroups: [""], resources: [pods], verbs: [create]}
  {{- end }}
  - {apiGroups: [""], resources: [pods], resourceNames: [{{ join ", " $pods }}], verbs: [get, patch, delete]}
  - {apiGroups: [""], resources: [pods/eviction], resourceNames: [{{ join ", " $pods }}], verbs: [create]}
  - {apiGroups: [apps], resources: [deployments], resourceNames: [{{ $name }}-controller], verbs: [get]}
  # The name of its own replica set is not known in advance.
  - {apiGroups: [apps], resources: [replicasets], verbs: [get]}
  {{- if $.Values.leaderZone }}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list]}
  {{- end }}
  {{- end }}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-{{ $role }}
  {{- include "ferrite.labels" (list $ $name $role) | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}-{{ $role }}
subjects:
  {{- range $accounts }}
  - kind: ServiceAccount
    name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end }}
