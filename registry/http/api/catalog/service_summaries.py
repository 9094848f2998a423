"""The web UI's summaries of services. A list that is read again is updated where it has changed."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from operator import attrgetter
from typing import Any, Final, NamedTuple

import msgspec

from lictor.connect.records import OUTBOUND_ONLY
from lictor.registry.compat.encoding import encode_json
from lictor.registry.limits.budget import spend
from lictor.registry.model.records import CRITICAL, PASSING, WARNING, CheckServiceNode, Record
from lictor.registry.queries.rows import Key, Row, RowList
from lictor.runtime.projection import Projection, edit_between, project

EXTERNAL_SOURCE: Final = "external-source"
CONNECT_PROXY: Final = "connect-proxy"

_name: Final = attrgetter("name")
_order: Final = attrgetter("name", "key")


class UnhealthyInstance(Record, frozen=True, kw_only=True):
    """An instance with its worst status. A sidecar has the ID of the instance that it serves."""

    node: str
    """The node that the instance runs on."""
    id: str
    """The instance's ID. A sidecar has the ID of the instance that it serves."""
    status: str
    """``warning`` or ``critical``."""


class ServiceSummary(Record, frozen=True, kw_only=True):
    """A summary of all instances of a service."""

    kind: str = ""
    """The kind of proxy or gateway; absent for an ordinary service."""
    name: str
    """The service name that clients look up."""
    tags: tuple[str, ...] | None
    """Every tag that one of its instances has."""
    nodes: tuple[str, ...] | None
    """The node of each instance."""
    instance_count: int
    """How many instances it has."""
    proxy_for: tuple[str, ...] = ()
    """For a sidecar, the services that it stands in front of."""
    checks_passing: int
    """How many checks of its instances and their nodes are passing."""
    checks_warning: int
    """How many have a warning."""
    checks_critical: int
    """How many are critical."""
    external_sources: tuple[str, ...] | None
    """The values of ``external-source`` in its instances' metadata."""
    gateway_config: dict[str, Any]
    """Behind an ingress gateway, the ``Addresses`` at which it is reached."""
    unhealthy: tuple[UnhealthyInstance, ...] = ()
    """With ``?unhealthy``, the instances that are not passing."""
    job_count: int = 0
    """With ``?unhealthy``, how many instances are the proxy of a job, which gets no traffic."""


class _Share(msgspec.Struct, frozen=True, gc=False):
    """What one instance adds to the summary of its service."""

    name: str
    key: Key
    kind: str
    node: str
    tags: tuple[str, ...]
    proxy_for: tuple[str, ...]
    source: str
    passing: int
    warning: int
    critical: int
    id: str
    is_job: bool


def _share(instance: CheckServiceNode, key: Key = ()) -> _Share:
    service, count = instance.service, [check.status for check in instance.checks].count
    return _Share(
        service.name,
        key,
        service.kind,
        instance.node.name,
        service.tags or (),
        (service.proxy.destination_service_name,) if service.kind == CONNECT_PROXY else (),
        (service.meta or {}).get(EXTERNAL_SOURCE, ""),
        count(PASSING),
        count(WARNING),
        count(CRITICAL),
        service.proxy.destination_service_id or service.id,
        service.kind == CONNECT_PROXY and OUTBOUND_ONLY in (service.meta or ()),
    )


def _row_share(row: Row) -> _Share:
    spend(1)
    return _share(row.value, row.key)


def _total(name: str, shares: Sequence[_Share], addresses: tuple[str, ...] = ()) -> ServiceSummary:
    def column(field: str) -> Iterator[Any]:
        return map(attrgetter(field), shares)

    return ServiceSummary(
        kind=shares[-1].kind if shares else "",
        name=name,
        tags=tuple(sorted(set(chain.from_iterable(column("tags"))))) or None,
        nodes=tuple(sorted(column("node"))) or None,
        instance_count=len(shares),
        proxy_for=tuple(dict.fromkeys(chain.from_iterable(column("proxy_for")))),
        checks_passing=sum(column("passing")),
        checks_warning=sum(column("warning")),
        checks_critical=sum(column("critical")),
        external_sources=tuple(dict.fromkeys(filter(None, column("source")))) or None,
        gateway_config={"Addresses": addresses} if addresses else {},
    )


def _with_unhealthy(name: str, shares: Sequence[_Share]) -> ServiceSummary:
    unhealthy = tuple(
        UnhealthyInstance(node=it.node, id=it.id, status=CRITICAL if it.critical else WARNING)
        for it in shares
        if it.critical or it.warning
    )
    jobs = sum(it.is_job for it in shares)
    return msgspec.structs.replace(_total(name, shares), unhealthy=unhealthy, job_count=jobs)


def summary(
    name: str, instances: Iterable[CheckServiceNode], addresses: tuple[str, ...] = ()
) -> ServiceSummary:
    """The summary of one service; ``addresses`` are those at which a gateway accepts it."""
    return _total(name, list(map(_share, instances)), addresses)


def summaries(
    instances: Iterable[CheckServiceNode], *, unhealthy: bool = False
) -> list[ServiceSummary]:
    """One summary per service in ``instances``, sorted by name."""
    by_name: dict[str, list[_Share]] = {}
    for instance in instances:
        by_name.setdefault(instance.service.name, []).append(_share(instance))
    total = _with_unhealthy if unhealthy else _total
    return [total(name, by_name[name]) for name in sorted(by_name)]


class EncodedSummaries(NamedTuple):
    """:func:`summaries` as JSON, with what the next version is derived from."""

    shares: Projection[_Share]
    by_name: dict[str, bytes]

    @property
    def body(self) -> bytes:
        """The list, sorted by name."""
        return b"[%b]" % b",".join(map(self.by_name.__getitem__, sorted(self.by_name)))


def encode_summaries(
    rows: RowList, earlier: EncodedSummaries | None, *, unhealthy: bool = False
) -> EncodedSummaries:
    """The summaries of ``rows``. Only those that differ from ``earlier`` are built."""
    projection = project(list(rows), _row_share, earlier.shares if earlier else None, key=_order)
    total = _with_unhealthy if unhealthy else _total
    by_name = dict(earlier.by_name) if earlier else {}
    old, new = earlier.shares.values if earlier else (), projection.values
    edit = edit_between(old, new)
    for name in {old[at].name for at in edit.removed} | {it.name for _, it in edit.added}:
        shares = new[bisect_left(new, name, key=_name) : bisect_right(new, name, key=_name)]
        spend(4 + len(shares) // 8)
        if shares:
            by_name[name] = encode_json(total(name, shares))
        else:
            del by_name[name]
    return EncodedSummaries(projection, by_name)
