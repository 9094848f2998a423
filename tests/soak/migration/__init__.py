"""Moves a real Consul fleet under load, as ``docs/guides/migrating.md`` says."""
