"""The end of a migration: Lictor takes over the keys and sessions of Consul."""
