"""The mesh in Kubernetes: adds sidecars to manifests, and tells the sidecars about the pods."""
