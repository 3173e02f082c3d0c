{{- $name := include "ferrite.name" . -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-peers
  {{- include "ferrite.labels" (list . $name "member") | nindent 2 }}
spec:
  # Gives each pod a DNS name before it is ready. Members need these names to find each other, and are ready only after that.
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app: {{ $name }}
  ports:
    - name: clients
      port: 2379
    - name: peers
      port: 2380
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  {{- include "ferrite.labels" (list . $name "member") | nindent 2 }}
  {{- with (.Values.service).annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with (.Values.service).type }}
  type: {{ . }}
  {{- end }}
  {{- with (.Values.service).loadBalancerSourceRanges }}
  loadBalancerSourceRanges:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  selector:
    app: {{ $name }}
  ports:
    - name: clients
      port: 2379
      {{- with (.Values.service).nodePort }}
      nodePort: {{ . }}
      {{- end }}
