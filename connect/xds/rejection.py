"""Makes a running Envoy fail closed when the agent rejects its streams. Pure.

Envoy keeps its configuration when a stream ends, and reconnects every few seconds. Each time it
lists the resources that it holds, with their versions. So the time of the first rejection is stored
in Envoy, as the version of an empty cluster. It survives a restart of the agent, no other caller
can change it, and the next authorized stream removes it like any cluster that does not exist.

The client is not authorized: a response contains only what it has listed, and the reason.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from itertools import islice
from typing import Final

from . import lease
from .client import LEASE_LAYER, Client
from .compiler import Compiler
from .resource import CLUSTER, EXTENSION, JSON, LISTENER, RUNTIME, Built, Definition, Part, Resource
from .resources import rbac, revocation
from .resources.inbound import LOCAL_APP, PUBLIC
from .runtime_keys import CLOSED, REASON, REJECTED
from .stream import MAX_NAME, MAX_NAMES, Response

MARKER: Final = "lictor-rejected"
DEREGISTERED_CODE: Final = "NOT_FOUND"
TOKEN_CODES: Final = frozenset({"UNAUTHENTICATED", "PERMISSION_DENIED"})
REGISTRATION_CODES: Final = frozenset({DEREGISTERED_CODE, "FAILED_PRECONDITION"})
OUTAGE_CODE: Final = "UNAVAILABLE"
LEASE_NONCE: Final = "lease"
ROTATION_TIME: Final = 2.0
"""Seconds for which a rejected Envoy stays ready: it may not have read its new token yet."""
RETRY_DELAY: Final = 1.0
"""Seconds that the agent adds to Envoy's own backoff after that."""
MAX_HELD: Final = 256
"""Names of one type. Further listeners are removed on the next stream."""
_RBAC_PREFIX: Final = "lictor.rbac."
_CLOSING_PREFIXES: Final = (_RBAC_PREFIX, "lictor.connections.")
"""Of the filters that name a service whose intentions the Envoy enforces."""


def relevant(type_url: str, versions: Mapping[str, str]) -> dict[str, str]:
    """What :class:`RejectedStream` needs of the ``versions`` that a client lists, bounded."""
    names: Iterable[str] = islice(versions, MAX_NAMES)
    if type_url == CLUSTER:
        names = (name for name in (MARKER, LOCAL_APP) if name in versions)
    elif type_url == EXTENSION:
        names = (name for name in names if name.startswith(_CLOSING_PREFIXES))
    elif type_url not in {LISTENER, RUNTIME}:
        return {}
    short = (name for name in names if len(name) <= MAX_NAME)
    return {name: versions[name][:64] for name in islice(short, MAX_HELD)}


@dataclass(frozen=True, slots=True)
class RejectedStream:
    """A stream that is about to end with the gRPC status ``code``. Times are Unix seconds."""

    client: Client
    code: str
    reason: str
    held: Mapping[str, Mapping[str, str]]
    """The versions that Envoy has, by type URL and name: those that are :func:`relevant`."""

    def since(self, now: float) -> float | None:
        """When the rejections began; ``None`` if this is the first, or the clock was set back."""
        version = self.held.get(CLUSTER, {}).get(MARKER, "")
        if not (version.isdecimal() and len(version) < 20):
            return None
        return at if (at := int(version) / 1000) <= now else None

    def delay(self, now: float) -> float:
        """Seconds to wait before the responses, which slows the attempts of a rejected token."""
        since = self.since(now)
        if since is None:
            return 0.0 if self.held.get(LISTENER) and self.code != OUTAGE_CODE else RETRY_DELAY
        return RETRY_DELAY * min((now - since) / ROTATION_TIME, 1.0)

    def responses(self, now: float) -> Iterator[Response]:
        """What Envoy gets before the stream ends."""
        listeners, since = self.held.get(LISTENER, {}), self.since(now)
        if since is None and self.code == OUTAGE_CODE:  # no server can say if the token is good
            if LEASE_LAYER in self.held.get(RUNTIME, {}):
                yield Response(RUNTIME, LEASE_NONCE, (lease.resource(),))
            return
        if since is None:
            if not listeners:  # it serves nothing, and a response would make it ready
                return
            (marker,) = _compiled([Definition(CLUSTER, {"name": MARKER})])
            yield Response(CLUSTER, "marker", (replace(marker, version=str(int(now * 1000))),))
            since = now
        is_due = self.client.is_outdated or now >= since + self.client.credential_grace
        if is_due or now >= since + ROTATION_TIME:
            held = self.held.get(RUNTIME, {})
            layers = _compiled(self._layers(is_due=is_due))
            if changed := tuple(each for each in layers if held.get(each.name) != each.version):
                yield Response(RUNTIME, "status", changed)
        if self.client.is_outdated and (denying := self._denying_filters()):
            yield Response(EXTENSION, "deny", denying)
        if is_due and (closing := self._closing(listeners)):
            yield Response(LISTENER, "close", (), removed=closing)

    def _layers(self, *, is_due: bool) -> Built:
        if not self.client.has_lictor_bootstrap:
            return
        status: JSON = {REJECTED: 100, REASON: self.reason}
        status[CLOSED] = 100 if is_due and self.code in TOKEN_CODES else 0
        yield from lease.layers(status)
        if is_due:  # a removed listener serves on while it drains
            services = sorted({name.split(".", 2)[2] for name in self.held.get(EXTENSION, {})})
            tables = tuple(
                revocation.Table(each, others_stay=False, exceptions=frozenset())
                for each in services
            )
            yield from revocation.runtime(tables)

    def _denying_filters(self) -> tuple[Resource, ...]:
        """Deny the requests on draining connections, also if the bootstrap lacks the runtime."""
        held = self.held.get(EXTENSION, {})
        names = (name for name in held if name.startswith(_RBAC_PREFIX))
        filters = _compiled(Definition(EXTENSION, rbac.deny_requests(name)) for name in names)
        return tuple(each for each in filters if held[each.name] != each.version)

    def _closing(self, listeners: Iterable[str]) -> tuple[str, ...]:
        """A deregistered sidecar keeps its upstreams, for an application that is stopping."""
        is_deregistered = self.code in REGISTRATION_CODES and not self.client.is_outdated
        if is_deregistered and LOCAL_APP in self.held.get(CLUSTER, {}):
            return tuple(name for name in listeners if name.startswith(f"{PUBLIC}:"))
        return tuple(listeners)


def _compiled(definitions: Built) -> tuple[Resource, ...]:
    part = Compiler().compile(Part("rejection", list, (definitions,)))
    return tuple(resource for _, resource in part.resources)
