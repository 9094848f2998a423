"""Closes the open connections of a caller that is denied, and no others.

A connection keeps the filters that it began with, and Envoy picks its filter chain before it knows
the caller. Only runtime values (RTDS) can change under an open connection, and only one matcher
reads them: it tests whether the hash of a string, modulo a million, is below a runtime value.

So an RBAC filter with a fixed search tree of such tests runs whenever the caller sends data. The
runtime holds sorted boundaries, and a caller is closed if an odd number of them are at or below its
position. Without runtime values nobody is closed. This admits nobody: other filters do that.

The filter cannot tell a stream from a request that is owed a 403. So for an HTTP service it closes
only the denied callers that :mod:`..traffic.denied_callers` has seen with an open stream.

An Envoy before 1.37 cannot give the filter the caller's name. Its tree tests the source port, and
the runtime holds the ports of the denied connections that were seen.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from xxhash import xxh64_intdigest

from lictor.connect.intentions.allow_label import is_in_scope
from lictor.connect.intentions.match import WILDCARD, Access
from lictor.connect.xds.client import RUNTIME_LAYER, Client
from lictor.connect.xds.resource import JSON, RUNTIME, TYPE_PREFIX, Built, Definition
from lictor.connect.xds.runtime_keys import DENIED_PEERS, EXPIRED
from lictor.connect.xds.versions import Feature

from . import identities
from .base import extension, with_newer_fields
from .rbac import NETWORK_MESSAGE, Decisions

POSITIONS: Final = 1_000_000
MIN_DEPTH: Final = 6
"""Of the tree: room for 31 exceptions. A deeper tree is a change of the filter chain."""
CALLER: Final = "lictor.caller"
HTTP_ONLY: Final = "lictor.http_only."
"""Before a service's name: the runtime key of its :func:`protocol_filter`."""
PROBE: Final = "lictor.probe"
"""The runtime key that makes Envoy report its open connections and streams to the agent."""

_NAME_CALLER: Final = with_newer_fields(
    extension(
        "envoy.filters.network.set_filter_state", "filters.network.set_filter_state.v3.Config"
    ),
    on_downstream_tls_handshake=[
        {
            "object_key": CALLER,
            "factory_key": "envoy.string",
            "format_string": {
                "text_format_source": {
                    "inline_string": "%CEL(re.extract(connection.uri_san_peer_certificate,"
                    r" '/svc/([^/]*)$', r'\1'))%"
                }
            },
        }
    ],
)


@dataclass(frozen=True, slots=True)
class Table:
    """Whose connections to ``service`` may stay open."""

    service: str
    """The service's name, or its :func:`other_ports_key`."""
    others_stay: bool
    exceptions: frozenset[str]
    is_http: bool = False
    by_port: bool = False
    """Whether the filter knows a connection by its source port, and not by its caller."""
    closes_tcp: bool = False
    """Whether the connections from before a change to HTTP are closed without a drain."""
    endings: tuple[str, ...] = ()
    """If there are any, ``others_stay`` holds only for callers with one of these ``--SCOPE``."""

    @classmethod
    def of(cls, decisions: Decisions, service: str, client: Client, *, is_http: bool) -> Table:
        """The table for a service's intentions. HTTP permissions close no stream."""

        def stays(access: Access) -> bool:
            if is_http:
                return access.allows_rest or bool(access.permissions)
            return access.allows_connections

        others = stays(decisions.others)
        endings = decisions.endings if others else ()
        usual = cls(service, others, frozenset(), endings=endings)
        named = decisions.named.items()
        exceptions = (name for name, access in named if stays(access) == usual.closes(name))
        by_port = client.version < Feature.STATE_AFTER_HANDSHAKE
        decides_requests = is_http and bool(decisions.permissions or decisions.providers)
        closes_tcp = decides_requests and client.is_standalone
        return cls(service, others, frozenset(exceptions), is_http, by_port, closes_tcp, endings)

    def closes(self, caller: str) -> bool:
        """Whether the connections of ``caller`` are to be closed."""
        is_covered = not self.endings or is_in_scope(caller, self.endings)
        return (caller in self.exceptions) == (self.others_stay and is_covered)

    def closes_more_than(self, other: Table) -> bool:
        """Whether it closes a caller that ``other`` does not."""
        unnamed = {WILDCARD + ending for ending in ("", *other.endings)}  # one stands for all
        callers = self.exceptions | other.exceptions | unnamed
        return any(self.closes(each) and not other.closes(each) for each in callers)

    @property
    def depth(self) -> int:
        """The depth of a tree with room for the boundaries; it grows rarely."""
        needed = 0 if self.is_http or self.by_port else (2 * len(self.exceptions) + 1).bit_length()
        return max(MIN_DEPTH, needed + needed % 2)

    def boundaries(self) -> list[int]:
        """The positions at which the verdict changes, beginning with "stay".

        A hash does not show a name's ending, so a caller outside ``endings`` stays here. It can
        have a connection only from before a change of the label, and a drain ends that.
        """
        found = set() if self.others_stay else {0}
        differing = (name for name in self.exceptions if self.closes(name) == self.others_stay)
        for at in set(map(position, differing)):
            found ^= {at, at + 1}
        return sorted(found)


def other_ports_key(service: str) -> str:
    """The name of the table for a container's other ports, which are TCP for every service."""
    return f"{service}@other-ports"


@lru_cache(maxsize=4096)
def position(caller: str) -> int:
    """Where Envoy's matcher puts a service."""
    return xxh64_intdigest(identities.segment(caller).encode()) % POSITIONS


def runtime(
    tables: tuple[Table, ...],
    streaming: frozenset[tuple[str, str]] = frozenset(),
    probing: bool = False,  # noqa: FBT001, FBT002 - a part's argument
    peers: frozenset[str] = frozenset(),
) -> Built:
    """The runtime layer of a proxy. ``streaming`` has HTTP services, each with a denied caller.

    For a table that goes by port, it has the ports of denied connections instead.
    ``peers`` are the connections that Envoy's parent is to close.
    """
    layer: JSON = {PROBE: 100} if probing else {}
    if peers:
        layer[DENIED_PEERS] = " ".join(sorted(peers))
    for given in tables:
        table = given
        if given.closes_tcp:
            layer[HTTP_ONLY + given.service] = 100
        if given.is_http or given.by_port:
            callers = sorted(caller for service, caller in streaming if service == given.service)
            room = 2 ** (MIN_DEPTH - 1) - 1
            table = Table(given.service, others_stay=True, exceptions=frozenset(callers[:room]))
        for index, boundary in enumerate(table.boundaries()):
            layer[_key(table.service, index)] = {"numerator": boundary, "denominator": "MILLION"}
    yield Definition(RUNTIME, {"name": RUNTIME_LAYER, "layer": layer})


def filter_name(service: str) -> str:
    """The name of the closing filter, which is in every filter chain of ``service``."""
    return f"lictor.revocation.{service}"


def network_filters(table: Table) -> list[JSON]:
    """The filters that follow the runtime. Of the intentions, only the depth changes them."""
    closing = extension(
        filter_name(table.service),
        NETWORK_MESSAGE,
        stat_prefix="revocation",
        enforcement_type="CONTINUOUS",
        matcher=_tree(table.service, table.depth, by_port=table.by_port),
    )
    return [closing] if table.by_port else [_NAME_CALLER, closing]


def _key(service: str, index: int) -> str:
    return f"lictor.boundary.{service}.{index}"


@lru_cache(maxsize=8)
def _tree(service: str, depth: int, *, by_port: bool) -> JSON:
    caller = extension("caller", "matching.common_inputs.network.v3.FilterStateInput", key=CALLER)
    if by_port:
        caller = extension("port", "matching.common_inputs.network.v3.SourcePortInput")

    def between(low: int, high: int) -> JSON:
        """Decides for a caller that has ``low`` to ``high`` boundaries at or below it."""
        if low == high:
            return _verdict(denies=bool(low % 2))
        middle = (low + high) // 2
        lower = _if_below(caller, _key(service, middle), 100, between(low, middle))
        return {"matcher": {"matcher_list": lower, "on_no_match": between(middle + 1, high)}}

    tree: JSON = between(0, 2**depth - 1)["matcher"]
    return tree


def _verdict(*, denies: bool) -> JSON:
    verdict = {"name": "denied", "action": "DENY"} if denies else {"name": "allowed"}
    action = {"@type": f"{TYPE_PREFIX}envoy.config.rbac.v3.Action", **verdict}
    return {"action": {"name": "action", "typed_config": action}}


def _if_below(subject: JSON, key: str, default_percent: int, on_match: JSON) -> JSON:
    below = extension(
        "below",
        "matching.input_matchers.runtime_fraction.v3.RuntimeFraction",
        runtime_fraction={"runtime_key": key, "default_value": {"numerator": default_percent}},
    )
    test = {"single_predicate": {"input": subject, "custom_match": below}}
    return {"matchers": [{"predicate": test, "on_match": on_match}]}


def _closing_while(key: str, name: str) -> JSON:
    """A filter that closes every connection that sends while the runtime value ``key`` is set."""
    anything = extension("port", "matching.common_inputs.network.v3.DestinationPortInput")
    return extension(
        f"lictor.{name}",
        NETWORK_MESSAGE,
        stat_prefix=name,
        enforcement_type="CONTINUOUS",
        matcher={
            "matcher_list": _if_below(anything, key, 0, _verdict(denies=True)),
            "on_no_match": _verdict(denies=False),
        },
    )


def protocol_filter(service: str) -> JSON:
    """For a TCP filter chain, which may still drain when HTTP permissions begin to apply."""
    return _closing_while(HTTP_ONLY + service, "protocol")


LEASE_FILTER: Final = _closing_while(EXPIRED, "lease")
"""Closes every connection that sends after the proxy's lease has expired."""
