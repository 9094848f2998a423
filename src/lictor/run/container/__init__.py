"""The sidecar of a container under ``lictor sync docker -mesh``. A pod's sidecar reuses it."""
