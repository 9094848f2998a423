"""A secondary datacenter: replication from the primary, and writes that are forwarded to it."""
