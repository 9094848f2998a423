"""A live migration from a real Consul."""
