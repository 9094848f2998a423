"""The syncs that ``lictor sync`` runs. The one for Docker is in ``docker``."""
