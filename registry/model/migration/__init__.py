"""The records and messages of a live migration from Consul."""
