apiVersion: v2
name: lictor
description: A Consul-compatible service registry and service mesh
type: application
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.30.0-0"
