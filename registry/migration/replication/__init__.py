"""Replicates ACLs, intentions, config entries, prepared queries and the CA from Consul."""
