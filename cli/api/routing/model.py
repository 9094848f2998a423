"""A change of routing, and a dead end that it would add."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, TypeAlias

import msgspec

CHAIN_KINDS: Final = ("service-router", "service-splitter", "service-resolver")
KIND_SUFFIXES: Final = (*CHAIN_KINDS, "terminating-gateway", "ingress-gateway", "-route")
"""Those of the entries that decide where traffic goes."""

Draft: TypeAlias = Mapping[tuple[str, str], Mapping[str, Any] | None]
"""The documents to write, by kind and name. ``None`` deletes the entry."""


class NewDeadEnd(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """A share of a route's traffic that would find no healthy instance."""

    subject: str
    """The service that callers ask for, or a gateway's entry as ``KIND/NAME``."""
    route: str
    """Empty for the route that takes all other requests."""
    percent: float
    cause: str
    is_served: bool = msgspec.field(name="Served")
    """Whether traffic that succeeded within the last minute would fail."""

    @property
    def summary(self) -> str:
        """The same as a sentence."""
        route = f" on the route {self.route}" if self.route else ""
        served = ", which is served now," if self.is_served else ""
        traffic = f"{self.percent:g}% of the traffic to {self.subject}{route}{served}"
        return f"{traffic} would fail: {self.cause}"
