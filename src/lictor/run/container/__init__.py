"""The sidecar that ``lictor sync docker -mesh`` runs for a container. Pods have it too."""
