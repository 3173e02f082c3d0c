{{- if .Values.tls.certManager.enabled }}
{{- $name := include "ferrite.name" . }}
{{- $namespace := .Release.Namespace }}
{{- $issuer := .Values.tls.certManager.issuerRef }}
{{- if not $issuer }}
{{- $issuer = dict "name" (printf "%s-ca" $name) "kind" "Issuer" }}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-self-signed
  {{- include "ferrite.labels" (list $ $name "member") | nindent 2 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-ca
  {{- include "ferrite.labels" (list $ $name "member") | nindent 2 }}
spec:
  secretName: {{ $name }}-ca
  commonName: {{ $name }}-ca
  isCA: true
  duration: 87600h
  privateKey:
    algorithm: ECDSA
    # With a new key, members would refuse each other's certificates during a renewal.
    rotationPolicy: Never
  issuerRef:
    name: {{ $name }}-self-signed
    kind: Issuer
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-ca
  {{- include "ferrite.labels" (list $ $name "member") | nindent 2 }}
spec:
  ca:
    secretName: {{ $name }}-ca
{{- end }}
{{- range $holder, $commonName := dict "member" "etcd-member" "root" "root" }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-{{ $holder }}
  {{- include "ferrite.labels" (list $ $name "member") | nindent 2 }}
spec:
  secretName: {{ $name }}-{{ $holder }}-tls
  commonName: {{ $commonName }}
  privateKey:
    algorithm: ECDSA
  issuerRef:
    {{- toYaml $issuer | nindent 4 }}
  usages:
    - digital signature
    - client auth
    {{- if eq $holder "member" }}
    - server auth
  dnsNames:
    - "*.{{ $name }}-peers.{{ $namespace }}.svc"
    - {{ $name }}
    - {{ $name }}.{{ $namespace }}
    - {{ $name }}.{{ $namespace }}.svc
    - {{ $name }}.{{ $namespace }}.svc.cluster.local
    - localhost
    {{- range $.Values.tls.certManager.dnsNames }}
    - {{ quote . }}
    {{- end }}
  ipAddresses:
    - 127.0.0.1
    {{- end }}
{{- end }}
{{- end }}
