"""Reads and writes the nodes of Consul's catalog.

Instances are written with ``/v1/catalog/register``. It takes any number of checks at once, and
unlike a transaction of Consul 1.8, it stores the fields of a proxy.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from http import HTTPStatus
from typing import Final
from urllib.parse import quote

import msgspec

from lictor import phrases
from lictor.client.http.keep_alive import Response
from lictor.registry.compat import catalog_txn
from lictor.registry.migration.consul import ConsulClient, ConsulRefused
from lictor.registry.migration.replication.reads import require_management
from lictor.registry.model.records import (
    PASSING,
    SERF_HEALTH,
    HealthCheck,
    Node,
    NodeService,
    Record,
)

from . import bodies
from .plan import AnyRecord, Key, Plan, Registration, key_of

DUMP: Final = "/v1/internal/ui/nodes"
"""The only list that has nodes, instances and checks as of one moment."""
MAX_OPERATIONS: Final = 64
MAX_REQUESTS: Final = 12
"""Requests at a time, and so connections."""
PARALLEL_REGISTRATIONS: Final = 8
_GENERAL_FAILURES: Final = frozenset({403, 429, 502, 503, 504})


class _Listing(Record, frozen=True):
    node: Node


class ConsulCatalog:
    """Every method raises ``ConsulUnreachable`` or ``ConsulRefused`` if it cannot do its work."""

    def __init__(self, consul: ConsulClient, *, has_acls: bool) -> None:
        self._has_acls = has_acls
        self._consul = consul
        self._slots = asyncio.Semaphore(MAX_REQUESTS)
        self._unknown_fields: set[str] = set()
        self.token_index: int | None = None
        """The version of the migration's token that was last found to see everything."""

    async def has_seen_all(self, token_index: int | None) -> bool:
        """Whether the token is as it was at ``token_index``, so that no read since was filtered.

        Consul 1.8 does not say that it has filtered a list.
        """
        if self._has_acls:
            async with self._slots:
                _, self.token_index = await require_management(self._consul)
        return self.token_index == token_index

    async def read(self, name: str) -> bytes | None:
        """The node as the dump has it; ``None`` if it is missing or hidden."""
        try:
            return await self._read(f"/v1/internal/ui/node/{quote(name, safe='')}?consistent")
        except ConsulRefused as error:
            if error.status not in {HTTPStatus.NOT_FOUND, HTTPStatus.MOVED_PERMANENTLY}:
                raise
        # A 404 has no index, and may be a proxy's. A name with "//" is redirected.
        query = _query_for(name)
        if not await self._read_as(f"/v1/catalog/nodes?{query}", list[msgspec.Raw]):
            return None
        return next(map(bytes, await self._read_as(f"{DUMP}?{query}", list[msgspec.Raw])), None)

    async def name_of(self, node_id: str) -> str:
        """The name, in lower case, of the node that has this ID; empty if none has."""
        body = await self._read(f"/v1/catalog/node/{quote(node_id, safe='')}?consistent")
        found: _Listing | None = msgspec.json.decode(body, type=_Listing | None)
        return "" if found is None else found.node.name.lower()

    async def write(self, node: Node, plan: Plan) -> dict[Key, str]:
        """Carry out ``plan``, and return why each record that Consul refused was refused."""
        refused: dict[Key, str] = {}
        if plan.writes_node and (reason := await self.register(node, writes_node=True)):
            refused[key_of(node)] = reason
        refused |= await self._write_checks(node, plan.checks)
        if any(key_of(check) in refused for check in plan.checks if not check.service_id):
            waiting = [each.service for each in plan.registrations]
            return refused | _refusals(waiting, "a check of its node is missing")
        for at in range(0, len(plan.registrations), PARALLEL_REGISTRATIONS):
            group = plan.registrations[at : at + PARALLEL_REGISTRATIONS]
            refused |= await self._write_instances(node, group)
        refused |= await self._write_checks(node, plan.outputs)
        return refused | await self.remove(node, [*plan.removed_services, *plan.removed_checks])

    async def register(
        self,
        node: Node,
        service: NodeService | None = None,
        checks: Sequence[HealthCheck] = (),
        *,
        writes_node: bool = False,
    ) -> str:
        """Write the records at once, and the node if it is missing. Return Consul's refusal."""
        while True:  # each round leaves out one more field
            without = frozenset(self._unknown_fields)
            body = bodies.registration(
                node, service, checks, writes_node=writes_node, without=without
            )
            response = await self._put("/v1/catalog/register", body)
            if response.status == HTTPStatus.OK:
                return ""
            field = bodies.unknown_field(response.body)
            if not field or field in without:
                return response.summary
            self._unknown_fields.add(field)

    async def remove(
        self, node: Node, records: Sequence[NodeService | HealthCheck]
    ) -> dict[Key, str]:
        """Remove ``records``, unless they have changed since they were read. Return refusals."""
        refused: dict[Key, str] = {}
        for batch in catalog_txn.batches(records, lambda it: [_deletion(node, it)], MAX_OPERATIONS):
            body = msgspec.json.encode([_deletion(node, each) for each in batch])
            response = await self._put("/v1/txn", body)
            if response.status != HTTPStatus.OK and len(batch) == 1:
                refused |= _refusals(batch, response.summary)
            elif response.status != HTTPStatus.OK:
                for record in batch:
                    refused |= await self.remove(node, [record])
        return refused

    async def remove_node(self, node: Node) -> None:
        """Remove a node with all that is on it."""
        body = msgspec.json.encode({"Node": node.name})
        response = await self._put("/v1/catalog/deregister", body)
        if response.status != HTTPStatus.OK:
            raise ConsulRefused(f'Consul kept the node "{node.name}": {response.summary}')

    async def add_liveness(self, node: Node) -> None:
        """Add a passing ``serfHealth``, unless Consul's leader was faster."""
        check = {
            "Node": node.name,
            "CheckID": SERF_HEALTH,
            "Name": phrases.SERF_CHECK,
            "Status": PASSING,
            "Output": phrases.SERF_ALIVE,
        }
        body = msgspec.json.encode([{"Check": {"Verb": "cas", "Check": check}}])
        response = await self._put("/v1/txn", body)
        if response.status not in {HTTPStatus.OK, HTTPStatus.CONFLICT}:
            raise ConsulRefused(f'Consul refused a check of "{node.name}": {response.summary}')

    async def _write_checks(self, node: Node, checks: Sequence[HealthCheck]) -> dict[Key, str]:
        refused: dict[Key, str] = {}
        for batch in catalog_txn.batches(checks, lambda check: [check], MAX_OPERATIONS):
            reason = await self.register(node, None, batch)
            if reason and len(batch) == 1:
                refused |= _refusals(batch, reason)
            elif reason:
                for check in batch:
                    refused |= await self._write_checks(node, [check])
        return refused

    async def _write_instances(self, node: Node, group: list[Registration]) -> dict[Key, str]:
        writes = (self.register(node, each.service, each.checks) for each in group)
        results = await asyncio.gather(*writes, return_exceptions=True)
        refused = {}
        for each, result in zip(group, results, strict=True):
            if isinstance(result, BaseException):
                raise result
            if result:
                refused[key_of(each.service)] = result
        return refused

    async def _read(self, target: str) -> bytes:
        async with self._slots:
            return (await self._consul.read(target)).body

    async def _read_as[T](self, target: str, kind: type[T]) -> T:
        return msgspec.json.decode(await self._read(target), type=kind)

    async def _put(self, target: str, body: bytes) -> Response:
        """The response, if it is about the records, and not about the token or the servers."""
        async with self._slots:
            response = await self._consul.request("PUT", target, body=body)
        if response.status in _GENERAL_FAILURES:
            raise ConsulRefused(f"cannot write to Consul's catalog: {response.summary}")
        if response.status == HTTPStatus.INTERNAL_SERVER_ERROR:  # also for an invalid record
            await self._read("/v1/health/checks/consul?consistent")  # raises without a leader
        return response


def _refusals(records: Sequence[AnyRecord], reason: str) -> dict[Key, str]:
    return dict.fromkeys(map(key_of, records), reason)


def _deletion(node: Node, record: NodeService | HealthCheck) -> catalog_txn.Operation:
    if isinstance(record, HealthCheck):
        return catalog_txn.check_deletion(node.name, record.check_id, record.modify_index)
    return catalog_txn.service_deletion(node.name, record.id, record.name, record.modify_index)


def _query_for(name: str) -> str:
    """Selects the node ``name`` in any letter case, whatever characters it has."""
    pattern = "".join(f"\\x{{{ord(each):x}}}" for each in name)
    return "consistent&filter=" + quote(f"Node matches `(?i)^{pattern}$`", safe="")
