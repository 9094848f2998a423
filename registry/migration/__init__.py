"""A live migration from Consul. Until one runs, a server loads only ``endpoint.py``."""
