"""Mirrors the catalog between Consul and Lictor, one node at a time."""
