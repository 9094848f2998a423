"""Stored settings that Consul and Lictor both accept, but that mean something else in each.

:data:`DEVIATIONS` is the table "Imported settings" of ``docs/reference/deviations.md``.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import Final, TypeAlias

import msgspec

from lictor.connect.intentions.match import DEFAULT_NS
from lictor.registry.snapshots.losses import Loss

Path: TypeAlias = tuple[str | int, ...]
"""The attributes and positions that lead to a part of a record."""


class Closure(Enum):
    """How a live migration keeps a finding from widening access, until that is accepted."""

    STRICT = "the mode stays strict"
    REQUIRE_EXTENSION = "the extension is required, so its traffic is denied"
    REFUSE_CLAIM = "no JWT meets that requirement"
    EMPTY_RULE = "the rule that would take the requests answers 503"
    DENY_TOKENS = "the tokens and roles with these rules are denied everything"
    DENY_CALLERS = "all callers of the service are denied"
    NO_INSTANCES = "callers in the mesh find no instance of the service"
    STOP_PROXIES = "the proxies of the service deny all traffic"
    STOP_MESH = "all proxies and gateways deny all traffic"


class Widening(Loss, frozen=True, kw_only=True):
    """A finding that could widen access, with the way to prevent that. No response has one."""

    closure: Closure
    path: Path = ()
    """The part that the closure changes."""
    namespace: str = DEFAULT_NS
    evidence: bytes = b""
    """The settings that tell it from others in the same record; empty if the reason does."""


def widening(loss: Loss, closure: Closure, evidence: object = None, path: Path = ()) -> Widening:
    """``loss`` with its closure."""
    encoded = b"" if evidence is None else msgspec.json.encode(evidence, order="deterministic")
    return Widening(
        loss.kind,
        loss.name,
        loss.reason,
        widens_access=True,
        closure=closure,
        path=path,
        evidence=encoded,
    )


@dataclass(frozen=True, slots=True)
class Deviation:
    """One row of the table."""

    setting: str
    consul: str
    """What Consul does: a predicate, as is ``lictor``."""
    lictor: str
    closure: Closure | None
    """``None`` if it cannot widen access."""

    @property
    def widens_access(self) -> bool:
        """Whether Lictor could allow more."""
        return self.closure is not None

    def found_in(
        self, kind: str, name: str, detail: str = "", *, evidence: object = None, path: Path = ()
    ) -> Loss:
        """The report's line for a record that has the setting."""
        effect = f"Consul {self.consul}; Lictor {self.lictor}".replace("`", "")
        setting = detail or self.setting.replace("`", "")
        loss = Loss(kind, name, f"{setting}: {effect}")
        return loss if self.closure is None else widening(loss, self.closure, evidence, path)


DEVIATIONS: Final[list[Deviation]] = []


def _row(setting: str, consul: str, lictor: str, *, closure: Closure | None = None) -> Deviation:
    DEVIATIONS.append(Deviation(setting, consul, lictor, closure))
    return DEVIATIONS[-1]


PERMISSIVE_DIRECT: Final = _row(
    "permissive `MutualTLSMode` for a sidecar that is not transparent",
    "accepts only mutual TLS",
    "also accepts plaintext, to which no intention applies",
    closure=Closure.STRICT,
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
    closure=Closure.EMPTY_RULE,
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
    closure=Closure.REFUSE_CLAIM,
)
NO_AUDIENCES: Final = _row(
    "a `jwt-provider` without `Audiences`",
    "accepts a token for any audience",
    "refuses a token that has `aud`",
)
RULE_CASE: Final = _row(
    'an ACL rule that grants with capitals, such as `"WRITE"`',
    "1.8.7 ignores or overrides it",
    "grants it",
    closure=Closure.DENY_TOKENS,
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
OIDC_AUDIENCE: Final = _row(
    "`OIDCDiscoveryURL` without `BoundAudiences` in an auth method",
    "accepts a JWT for any audience",
    "refuses every JWT that has an audience, until you set `BoundAudiences`",
)
