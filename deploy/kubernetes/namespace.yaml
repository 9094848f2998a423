apiVersion: v1
kind: Namespace
metadata:
  name: lictor
  labels:
    pod-security.kubernetes.io/enforce: restricted
