"""The mesh in Kubernetes: the filter that adds sidecars, and the sync that informs them."""
