"""What is prepared of a large service's instances, and converted again only for changed ones."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from typing import Any, Final

import msgspec

from lictor.registry.model.records import CheckServiceNode
from lictor.runtime.cache_budget import CacheBudget
from lictor.runtime.lru import SizedLRU
from lictor.runtime.projection import Projection, project

from .context import DNSQuestion
from .instances import excluding_check
from .selection import with_port
from .service_records import AddressEncoder, InstanceSet

MIN_INSTANCES: Final = 32
"""Smaller services are prepared anew for each reply."""

MAX_BYTES: Final = 16 << 20
"""Of all prepared lists together."""

INSTANCE_BYTES: Final = 80
"""Estimated bytes of a prepared instance, whose record belongs to its answer."""


class _Healthy(msgspec.Struct, frozen=True):
    only_passing: bool
    port: str

    def __call__(self, instance: CheckServiceNode) -> CheckServiceNode | None:
        if excluding_check(instance, only_passing=self.only_passing) is not None:
            return None
        return with_port(instance, self.port) if self.port else instance


class LargeServices:
    """The latest projections of the services that were asked for. ``name`` identifies a lookup."""

    def __init__(self, budget: CacheBudget, *, only_passing: bool) -> None:
        self._only_passing = only_passing
        self._latest: SizedLRU[Projection[Any]] = SizedLRU(MAX_BYTES, max_age=300.0)
        self._latest.within(budget, "dns_services")

    def healthy(
        self, name: Hashable, instances: Sequence[CheckServiceNode], port: str
    ) -> Sequence[CheckServiceNode]:
        """The ``instances`` that no check excludes; with a ``port`` name, at that port."""
        return self._project(name, instances, _Healthy(self._only_passing, port))

    def address_records(
        self, name: Hashable, healthy: InstanceSet, question: DNSQuestion
    ) -> Sequence[bytes]:
        """As :func:`~.service_records.address_records`, for a result of :meth:`healthy`."""
        return self._project(name, healthy.instances, AddressEncoder.of(healthy, question))

    def _project[T](
        self,
        name: Hashable,
        instances: Sequence[CheckServiceNode],
        convert: Callable[[CheckServiceNode], T | None],
    ) -> tuple[T, ...]:
        made: Projection[T] = project(instances, convert, self._latest.get((name, convert)))
        self._latest.put((name, convert), made, INSTANCE_BYTES * max(len(instances), MIN_INSTANCES))
        return made.values


def lacks_type(
    healthy: InstanceSet, question: DNSQuestion, records: Callable[[], Sequence[bytes]]
) -> bool:
    """Whether there are instances, but none with an answer, as for AAAA of an IPv4 service.

    ``records`` returns their address records, which are needed only if the first has none.
    """
    if not healthy.instances:
        return False
    return AddressEncoder.of(healthy, question)(healthy.instances[0]) is None and not records()
