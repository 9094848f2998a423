"""The header in which a caller's proxy names the matched route to the callee's proxy. Pure.

The callee only displays it, since a caller can send any text. Proxies remove it from every request
that they receive.
"""

from __future__ import annotations

from string import punctuation
from typing import Final
from urllib.parse import quote, unquote

from .chain import Chain, Node

ROUTE_HEADER: Final = "x-envoy-decorator-operation"
"""Envoy's header for the name of a route. Every Envoy removes it from an inbound request."""
MAX_LENGTH: Final = 256
"""Characters of a received label."""
_UNESCAPED: Final = " " + punctuation.replace("%", "")


def encoded(label: str) -> str:
    """``label`` as the header's value, in printable ASCII."""
    return quote(label, safe=_UNESCAPED, errors="replace")


def decoded(value: str) -> str:
    """The label in a received value. It may have control characters."""
    return unquote(value[: 12 * MAX_LENGTH])[:MAX_LENGTH]


def reaches_proxy(chain: Chain, node: Node) -> bool:
    """Whether no target behind ``node`` is outside the mesh, where nothing removes the header."""
    if node.resolver is not None:
        return not any(chain.targets[each].external for each in node.resolver.targets)
    return all(reaches_proxy(chain, chain.nodes[each.next_node]) for each in node.splits)
