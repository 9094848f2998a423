"""The sync between Kubernetes and the catalog, which ``lictor sync kubernetes`` runs."""
