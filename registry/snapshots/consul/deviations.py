"""Stored settings that Consul and Lictor both accept, but that mean something else in each.

:data:`DEVIATIONS` is the table "Imported settings" of ``docs/reference/deviations.md``.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from lictor.registry.snapshots.losses import Loss


@dataclass(frozen=True, slots=True)
class Deviation:
    """One row of the table."""

    setting: str
    consul: str
    """What Consul does: a predicate, as is ``lictor``."""
    lictor: str
    widens_access: bool

    def found_in(self, kind: str, name: str, detail: str = "") -> Loss:
        """The report's line for a record that has the setting."""
        effect = f"Consul {self.consul}; Lictor {self.lictor}".replace("`", "")
        setting = detail or self.setting.replace("`", "")
        return Loss(kind, name, f"{setting}: {effect}", self.widens_access)


DEVIATIONS: Final[list[Deviation]] = []


def _row(setting: str, consul: str, lictor: str, *, widens: bool = False) -> Deviation:
    DEVIATIONS.append(Deviation(setting, consul, lictor, widens))
    return DEVIATIONS[-1]


PERMISSIVE_DIRECT: Final = _row(
    "permissive `MutualTLSMode` for a sidecar that is not transparent",
    "accepts only mutual TLS",
    "also accepts plaintext, to which no intention applies",
    widens=True,
)
PERMISSIVE_FORBIDDEN: Final = _row(
    "permissive `MutualTLSMode` that the `mesh` entry no longer allows",
    "stays permissive",
    "refuses plaintext callers",
)
RULE_ORDER: Final = _row(
    "overlapping rules of an API gateway",
    "tries the longest path first, whatever its kind, and does not count a method",
    "tries exact paths, then regular expressions, then prefixes, and a method before headers",
    widens=True,
)
WILDCARD_FALLBACK: Final = _row(
    "routes of an API gateway for a host name and for a wildcard that covers it",
    "uses only the routes for that name",
    "gives the remaining requests to the wildcard's routes",
)
ZERO_WEIGHT: Final = _row(
    "`Weight = 0` beside other weights in an `http-route`",
    "counts it as 1",
    "sends no requests to that service",
)
CLAIM_TYPES: Final = _row(
    "`VerifyClaims` for a scope, a boolean or an integer",
    "matches only a whole string",
    "also matches one word of a scope, and a claim of that type",
    widens=True,
)
RULE_CASE: Final = _row(
    'an ACL rule that grants with capitals, such as `"WRITE"`',
    "1.8.7 ignores or overrides it",
    "grants it",
    widens=True,
)
DENY_CASE: Final = _row(
    'an ACL rule that denies with capitals, such as `"DENY"`',
    "1.8.7 ignores or overrides it",
    "denies",
)
INHERITED_PROTOCOL: Final = _row(
    "`service-defaults` without `Protocol`",
    "1.8.7 uses `tcp`",
    "inherits the protocol of `proxy-defaults`",
)
SUBSET_BEHIND_GATEWAY: Final = _row(
    "a subset of a service behind a terminating gateway",
    "applies the filter to the gateway too",
    "applies it only to the service's instances",
)
SIDECAR_WEIGHTS: Final = _row(
    "`Weights` of a service whose sidecar has none",
    "1.8.7 gives the sidecar the weight 1",
    "gives it the weights of the service",
)
PRIVILEGED_SETTING: Final = _row(
    "file paths, socket paths or Envoy's own configuration in a proxy's registration",
    "may register it with `service:write` alone",
    "also needs `mesh:write` in the registering token",
)
JWT_LIMITS: Final = _row(
    "`JWTSupportedAlgs`, `BoundIssuer` or `ClockSkewLeeway` of an auth method",
    "1.8.7 ignores them with some key sources",
    "always enforces them",
)
