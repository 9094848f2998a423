"""The source address that a container's application sees for a call through its sidecar. Pure.

An unprivileged sidecar can bind only local addresses. So it dials from a *stand-in* on loopback,
which ends like the caller's address, and a rule of the kernel puts the first two numbers back.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from typing import Final

FIXED_SOURCES: Final = ("192.0.0.8", "100::8")
"""The IPv4 and IPv6 source that an application sees if the caller's address cannot be shown.

Source: RFC 7600 and RFC 6666.
"""
MESH_DSCP: Final = 0x17
PROBE_DSCP: Final = 0x1B
"""Mark the first packet of a proxy's call to a neighbor, and of its probe of the network.

Source: RFC 2474, values for local use.
"""
MESH_SEGMENT_SIZE: Final = 1193
"""The maximum segment size, in bytes, that marks a proxy's call to a pod's public port.

A cloud may clear the DSCP, but it only lowers this size to fit a link. Every link of IPv6 carries
segments of 1,220 bytes, and no usual link gives an odd number.
"""


def stand_in_prefixes(addresses: Iterable[str]) -> dict[str, str]:
    """Assign a loopback prefix, such as ``127.128``, to each /16 network of ``addresses``.

    ``addresses`` are a container's own. For a caller in one of those networks, the sidecar dials
    the application from the loopback prefix, and the kernel restores the caller's prefix.
    """
    own = sorted({each.rsplit(".", 2)[0] for each in addresses if ":" not in each})
    return {prefix: f"127.{number}" for number, prefix in zip(range(128, 255), own, strict=False)}


@lru_cache(maxsize=1024)
def stand_in(caller: str, application: str, addresses: tuple[str, ...]) -> str:
    """The loopback address that represents ``caller`` when the sidecar dials ``application``.

    Empty for IPv6, and for a caller outside the /16 networks of the container's ``addresses``.
    """
    prefix, *rest = caller.rsplit(".", 2)
    found = stand_in_prefixes(addresses).get(prefix)
    return ".".join([found, *rest]) if found and ":" not in application else ""
