apiVersion: v2
name: ferrite
description: etcd, rebuilt in Rust. A cluster that replaces lost members by itself, with TLS, users, backups and alerts.
type: application
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.25.0-0"
keywords:
  - etcd
  - key-value
annotations:
  licenses: Apache-2.0
