"""The unprivileged proxy of a node's containers, and what a pod's sidecar shares with it."""
