"""The sync from a Docker engine to the local agent, which ``lictor sync docker`` runs."""
