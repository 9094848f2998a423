"""Lictor: a Consul-compatible service registry, configuration cluster and service mesh."""

from typing import Final

__version__: Final = "0.6.0"
"""Lictor's own version; Consul clients see ``COMPATIBLE_VERSION`` (``server_tags.py``)."""
