"""Live migration from Consul, in virtual time."""
