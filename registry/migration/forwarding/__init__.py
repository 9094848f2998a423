"""Forwards requests for the records that Consul owns to its servers."""
