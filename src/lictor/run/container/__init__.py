"""The sidecar that ``lictor sync docker -mesh`` runs in the network of a container."""
