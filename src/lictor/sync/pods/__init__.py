"""The mesh in Kubernetes: the webhook that admits pods, and the sync that tells a node of them."""
