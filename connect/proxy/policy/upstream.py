"""Endpoint selection for one upstream. Pure, given an rng."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import TypeAlias

from msgspec.structs import replace

from lictor.connect.proxy.route_counts import Backend
from lictor.connect.proxycfg.snapshot import Cluster, Endpoint, Upstream
from lictor.runtime.projection import edit_between

from .circuit_breaker import CircuitBreaker
from .load_balancer import Candidate, LoadBalancer, hash_of
from .outlier_detection import OutlierDetector

Key: TypeAlias = tuple[str, int, str]


def _candidate(endpoint: Endpoint) -> Candidate[Key]:
    return Candidate(endpoint.key, endpoint.weight, endpoint.priority)


def _ranked(clusters: list[Cluster]) -> tuple[Endpoint, ...]:
    """The endpoints of ``clusters``, with priorities that put each cluster after those before."""
    ranked = clusters[0].endpoints if clusters else ()
    for cluster in clusters[1:]:
        known, after = {each.key for each in ranked}, 1 + max(each.priority for each in ranked)
        others = (each for each in cluster.endpoints if each.key not in known)
        ranked += tuple(replace(each, priority=after + each.priority) for each in others)
    return ranked


def _backend(upstream: Upstream, cluster: str) -> Backend:
    target = upstream.chain.targets.get(cluster) if upstream.chain else None
    if target is None:
        return Backend(upstream.name, datacenter=upstream.datacenter)
    return Backend(target.service, target.service_subset, target.datacenter)


class EndpointSelector:
    """One upstream's endpoints, load balancer, outlier detector and circuit breaker."""

    def __init__(
        self,
        now: Callable[[], float],
        rng: Random,
        upstream: Upstream,
        limits: CircuitBreaker | None = None,
        on_result: Callable[[Key, str], None] = lambda _key, _why: None,
    ) -> None:
        self._now = now
        self.balancer: LoadBalancer[Key] = LoadBalancer(rng)
        self.detector: OutlierDetector[Key] = OutlierDetector(
            chance=rng.random, on_result=on_result
        )
        self.limits = limits or CircuitBreaker()
        self.dialling = 0
        """Connections that have no endpoint yet."""
        self.endpoints: dict[Key, Endpoint] = {}
        self.suspects: set[Key] = set()
        """Endpoints that closed their last connection without sending a byte."""
        self._listed: tuple[Endpoint, ...] = ()
        self._policy: str | None = None
        self.update(upstream)

    def update(self, upstream: Upstream) -> None:
        """Apply ``upstream``; endpoints that remain keep their state."""
        self.upstream = upstream
        self._timeout = serving.connect_timeout if (serving := upstream.serving) else 5.0
        self._clusters = upstream.within_reach(upstream.order)
        self._update_endpoints(_ranked(self._clusters), upstream.balance)
        names = [each.name for each in self._clusters] or upstream.order[:1] or [""]
        self.backend = _backend(upstream, names[0])
        """Where a first attempt goes, or would go if there were an endpoint."""
        self._last_backend = _backend(upstream, names[-1])
        self._earlier_backends = {  # these have few endpoints
            endpoint.key: _backend(upstream, cluster.name)
            for cluster in reversed(self._clusters[:-1])
            for endpoint in cluster.endpoints
        }
        settings = upstream.load_balancer
        least_request = settings.least_request_config if settings else None
        self.balancer.choice_count = least_request.choice_count if least_request else 2
        self.hashes_source = bool(settings and settings.hashes_source)
        """Whether :meth:`choose` needs the client's address; TCP has nothing else to hash."""
        ejection = upstream.ejection
        self.detector.max_failures = ejection.max_failures
        self.detector.interval = ejection.interval
        self.detector.enforcing = ejection.enforcing
        self.detector.base_time = ejection.base_time
        self.detector.max_percent = ejection.max_percent
        self.limits.update(
            connections=upstream.max_connections,
            pending=upstream.max_pending_requests,
            requests=upstream.max_concurrent_requests,
        )

    def _update_endpoints(self, listed: tuple[Endpoint, ...], policy: str) -> None:
        if policy != self._policy or not self._edit_endpoints(listed):
            self.endpoints = {endpoint.key: endpoint for endpoint in listed}
            self.balancer.update(map(_candidate, self.endpoints.values()), policy=policy)
        if listed is not self._listed:
            self.detector.update(self.endpoints)
            self.suspects &= self.detector.keys
        self._listed, self._policy = listed, policy

    def _edit_endpoints(self, listed: tuple[Endpoint, ...]) -> bool:
        """Apply only what has changed; return ``False`` if all must be applied instead."""
        if listed is self._listed:
            return True
        edit = edit_between(self._listed, listed)
        # of endpoints with equal keys the last one counts, which an edit does not show
        if len(self.endpoints) < len(self._listed) or len(edit.added) == len(listed):
            return False
        gone = {self._listed[position].key for position in edit.removed}
        added = {endpoint.key: endpoint for _, endpoint in edit.added}
        for key in gone:
            del self.endpoints[key]
        self.endpoints |= added
        self.balancer.change(gone - added.keys(), map(_candidate, added.values()))
        return len(self.endpoints) == len(listed)

    @property
    def timeout(self) -> float:
        """The connect timeout in seconds."""
        return self._timeout

    def max_connection_age(self, key: Key) -> float:
        """That of the cluster which has the endpoint ``key``."""
        for cluster in self._clusters[:-1]:  # these have few endpoints
            if any(each.key == key for each in cluster.endpoints):
                return cluster.max_connection_age
        return self._clusters[-1].max_connection_age if self._clusters else 0.0

    def backend_of(self, key: Key) -> Backend:
        """The target that has the endpoint ``key``."""
        return self._earlier_backends.get(key, self._last_backend)

    def choose(self, tried: set[Key], source_ip: str = "") -> Endpoint | None:
        """Choose an endpoint for the next attempt and count it as in use; ``None`` if none."""
        now = self._now()
        usable = self.detector.usable(now=now).keys
        if tried and usable <= tried:  # an ejected endpoint may have restarted
            usable = self.detector.keys
        choice = self.balancer.choose(
            now=now,
            usable=usable - tried if tried else usable,
            hashed=hash_of(source_ip) if source_ip else None,
        )
        if choice is None:
            return None
        self.balancer.begin(choice.key)
        return self.endpoints[choice.key]

    def ready(self, endpoint: Endpoint) -> None:
        """Record that a connection to ``endpoint`` works."""
        self.suspects.discard(endpoint.key)
        self.detector.succeed(endpoint.key)

    def hung_up(self, endpoint: Endpoint) -> bool:
        """Record a close right after the handshake; return whether it ejected ``endpoint``.

        A proxy does that if its application is down, but also to a denied caller. So it is a
        failure only while another endpoint of the same priority behaves differently.
        """
        self.suspects.add(endpoint.key)
        is_outlier = any(
            each.priority == endpoint.priority and key not in self.suspects
            for key, each in self.endpoints.items()
        )
        why = "closed without sending data"
        return is_outlier and self.detector.fail(endpoint.key, why, now=self._now()) is not None

    def failed(self, endpoint: Endpoint, why: str) -> bool:
        """Record a connect failure; return whether it ejected ``endpoint``."""
        now = self._now()
        self.balancer.end(endpoint.key, now=now)
        return self.detector.fail(endpoint.key, why, now=now) is not None

    def left(self, endpoint: Endpoint, latency: float | None) -> None:
        """Record a closed connection, whose connect took ``latency``; ``None`` if abandoned."""
        self.balancer.end(endpoint.key, now=self._now(), latency=latency)
