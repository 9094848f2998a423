"""Decides when a connection ends whose target has lost its traffic, for both data planes. Sans-IO.

Invariants
    I1  Only a change of routes, weights or redirects loses a target. Health never does.
    I2  A connection stays if its instance is also in a target that has traffic.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf
from typing import Final, NamedTuple

from lictor.connect.discovery.chain import Chain
from lictor.connect.discovery.routed_targets import DRAIN_GRACE, Routed, TargetKey, routed_targets

from .snapshot import Address, Upstream

MAX_LOST: Final = 1024
FAILOVER_AFTER: Final = 3 * DRAIN_GRACE
"""Seconds from which connections to a lost target that is still a failover target stay."""


class Placement(NamedTuple):
    """Where an open connection or request went. ``endpoint`` is ``HOST:PORT``."""

    upstream: str
    target: TargetKey
    endpoint: str
    is_http: bool


class _Loss(NamedTuple):
    at: float
    datacenter: str
    """That of the upstream: a proxy can have several of one name."""


class LostTargets:
    """The targets that the upstreams of one proxy have had, and have no more."""

    def __init__(self) -> None:
        self._upstreams: dict[tuple[str, str], tuple[Upstream, Chain]] = {}
        self._lost: dict[tuple[str, bool, TargetKey], _Loss] = {}
        self._routed: dict[tuple[str, str, bool], tuple[Routed, dict[str, TargetKey]]] = {}

    def follow(self, upstreams: Iterable[Upstream], *, now: float) -> bool:
        """Take the newest ``upstreams``; return whether one has lost a target."""
        former, self._upstreams, self._routed, has_lost = self._upstreams, {}, {}, False
        for each in (it for it in upstreams if not it.part):
            key = (each.name, each.datacenter)
            if each.chain is not None:
                self._upstreams[key] = (each, each.chain)
            elif key in former:
                self._upstreams.setdefault(key, former[key])
        for key, (upstream, chain) in self._upstreams.items():
            if (before := former[key][1] if key in former else None) != chain:
                has_lost |= self._compare(upstream, before or chain, chain, now)
        if has_lost:
            self._lost = dict(list(self._lost.items())[-MAX_LOST:])
        return has_lost

    def _compare(self, upstream: Upstream, before: Chain, after: Chain, now: float) -> bool:
        has_lost = False
        for is_http in (False, True):  # connections outlast a change of the protocol
            old, new = (routed_targets(each, is_http=is_http) for each in (before, after))
            kept = set(new).union(*(new[first] for first in new.keys() & old.keys()))
            for target in new:
                self._lost.pop((upstream.name, is_http, target), None)
            for first in old.keys() - new.keys():  # I1
                for target in old[first].keys() - kept:
                    self._lost[upstream.name, is_http, target] = _Loss(now, upstream.datacenter)
                    has_lost = True
        return has_lost

    def decide(self, placement: Placement, *, now: float) -> tuple[TargetKey, float]:
        """The target for which a connection counts now, and when it must end; infinity is never."""
        name, target, endpoint, is_http = placement
        loss = self._lost.get((name, is_http, target))
        if loss is None or (name, loss.datacenter) not in self._upstreams:
            return target, inf
        if (key := (name, loss.datacenter, is_http)) not in self._routed:
            self._routed[key] = _routed(*self._upstreams[name, loss.datacenter], is_http=is_http)
        routed, by_endpoint = self._routed[key]
        if (whole := (target[0], "", target[2])) in routed:  # I2
            return whole, inf
        if (holder := by_endpoint.get(endpoint)) and holder[::2] == target[::2]:  # I2
            return holder, inf
        has_failed_over = (
            any(target in it for it in routed.values()) and now > loss.at + FAILOVER_AFTER
        )
        return target, inf if has_failed_over else loss.at + DRAIN_GRACE


def _routed(
    upstream: Upstream, chain: Chain, *, is_http: bool
) -> tuple[Routed, dict[str, TargetKey]]:
    """All targets that can get traffic, and the instances of those that get it first."""
    routed = routed_targets(chain, is_http=is_http)
    return routed, {
        str(Address(host=each.host, port=each.port)): first
        for first, ids in routed.items()
        for each in upstream.clusters[ids[first]].endpoints
        if not each.sni  # a gateway's address does not tell the instance
    }
