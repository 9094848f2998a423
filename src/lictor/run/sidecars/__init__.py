"""The kinds of sidecar: the built-in proxy, Envoy, and the node proxy."""

from .base import NodeProxySidecar, Sidecar


def sidecar_class(data_plane: str) -> type[Sidecar] | None:
    """Import and return the sidecar class for ``data_plane``; ``None`` if there is none."""
    if data_plane == "builtin":
        from .builtin import BuiltinSidecar

        return BuiltinSidecar
    if data_plane == "envoy":
        from .envoy import EnvoySidecar

        return EnvoySidecar
    return NodeProxySidecar if data_plane == "node-proxy" else None
