"""The kinds of sidecar: the built-in proxy, Envoy, and the node proxy."""

from .base import NodeProxySidecar, Sidecar


def sidecar_class(data_plane: str) -> type[Sidecar] | None:
    """The kind of sidecar for ``data_plane``. Only its own modules are loaded."""
    if data_plane == "builtin":
        from .builtin import BuiltinSidecar

        return BuiltinSidecar
    if data_plane == "envoy":
        from .envoy import EnvoySidecar

        return EnvoySidecar
    return NodeProxySidecar if data_plane == "node-proxy" else None
