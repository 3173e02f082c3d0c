{{- $name := include "ferrite.name" . -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-peers
  labels:
    app: {{ $name }}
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
  labels:
    app: {{ $name }}
spec:
  selector:
    app: {{ $name }}
  ports:
    - name: clients
      port: 2379
