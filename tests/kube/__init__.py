"""The Helm chart on a real Kubernetes node."""
