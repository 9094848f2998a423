"""The source address that a container's application sees for a call through its sidecar. Pure.

An unprivileged sidecar can bind only local addresses. So it dials from a *stand-in* on loopback,
which ends like the caller's address, and a rule of the kernel puts the first two numbers back.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from typing import Final

FIXED_SOURCES: Final = ("192.0.0.8", "100::8")
"""The source addresses of a caller that has no stand-in. Source: RFC 7600 and RFC 6666."""


def stand_in_prefixes(addresses: Iterable[str]) -> dict[str, str]:
    """Map the /16 prefix of each of a container's IPv4 ``addresses`` to its stand-ins' prefix."""
    own = sorted({each.rsplit(".", 2)[0] for each in addresses if ":" not in each})
    return {prefix: f"127.{number}" for number, prefix in zip(range(128, 255), own, strict=False)}


@lru_cache(maxsize=1024)
def stand_in(caller: str, application: str, addresses: tuple[str, ...]) -> str:
    """The address from which to dial ``application`` for ``caller``; empty if there is none."""
    prefix, *rest = caller.rsplit(".", 2)
    found = stand_in_prefixes(addresses).get(prefix)
    return ".".join([found, *rest]) if found and ":" not in application else ""
