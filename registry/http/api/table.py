"""The route tables of every module in this package, from which the router is built."""

from __future__ import annotations

from typing import Final

from lictor.registry.http.routing.routes import RouteTable
from lictor.runtime.imports import import_submodules

GROUPS: Final = tuple(
    dict.fromkeys(  # several modules may share one
        value
        for module in import_submodules("lictor.registry.http.api")
        for value in vars(module).values()
        if isinstance(value, RouteTable)
    )
)
"""Every API group; the API reference is generated from their routes."""
