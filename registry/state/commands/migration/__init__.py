"""The commands of a live migration from Consul."""
