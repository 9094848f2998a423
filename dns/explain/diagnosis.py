"""Finds the cause of a missing answer. It reads what the caller may read, and DNS perhaps not."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from msgspec.structs import replace

from lictor.dns import zone as zones
from lictor.dns.apex import SERVER_SERVICE
from lictor.dns.codec.wire import NXDOMAIN, SERVFAIL
from lictor.dns.options import DNSOptions
from lictor.dns.reply import Reply
from lictor.dns.trace import RecordingTrace
from lictor.registry.acl.agent_health import reads_catalog
from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.compat.url import quoted
from lictor.registry.model.prepared_query import QueryMatch
from lictor.registry.model.questions.base import Question
from lictor.registry.model.questions.catalog import (
    FindAddress,
    ReadNode,
    ReadVirtualAddress,
    ServiceHealth,
)
from lictor.registry.model.questions.prepared_queries import ExecuteQuery
from lictor.registry.model.records import CheckServiceNode
from lictor.registry.queries.answer import Answer
from lictor.registry.queries.prepared.selection import exclusion_reasons

from . import causes
from .causes import Cause
from .subject import Subject
from .visibility import Visibility, unreadable_part

PROXY_SUFFIX: Final = "-sidecar-proxy"
OTHER_TYPE: Final = "Ask for another record type."

ServiceName = zones.ServiceLookup | zones.IngressLookup | zones.VirtualLookup


@dataclass(frozen=True, slots=True, kw_only=True)
class Diagnosis:
    """The diagnosis of one reply. Its methods raise RegistryError if a read fails."""

    subject: Subject
    reply: Reply
    trace: RecordingTrace
    zone: zones.Zone
    options: DNSOptions
    datacenter: str
    """The datacenter in the name; empty for the local one."""
    read: Callable[[Question, str], Awaitable[Answer | None]]
    """Reads a datacenter as far as the caller may; ``None`` without a route."""
    visibility: Visibility
    caller: Authorizer
    dns: Authorizer
    has_dns_token: bool

    async def cause(self) -> Cause | None:
        """The cause if the reply has no answer. Also traces the instances that DNS cannot read."""
        lookup = self.subject.lookup
        if self.reply.rcode == SERVFAIL:
            return causes.read_failed(self.reply.reason, lookup)
        if self.reply.answers:
            if isinstance(lookup, zones.ServiceLookup | zones.IngressLookup):
                await self._trace_unreadable(lookup)
            return None
        match lookup:
            case zones.ServiceLookup() | zones.IngressLookup() | zones.VirtualLookup():
                return await self._service(lookup)
            case zones.NodeLookup():
                return await self._node(lookup.name)
            case zones.QueryLookup():
                return await self._query(lookup.name)
            case zones.ReverseLookup() if lookup.address:
                return await self._reverse(lookup.address)
            case zones.ZoneLookup() if self.trace.ttl is not None:  # it looked for the servers
                return await self._service(zones.ServiceLookup(SERVER_SERVICE))
        return self._malformed(lookup)

    def _malformed(self, lookup: zones.Lookup) -> Cause:
        """The cause for a question that no record could answer."""
        if isinstance(lookup, zones.AddrLookup | zones.ZoneLookup | zones.TransferLookup):
            return Cause("record-type", self.reply.reason, OTHER_TYPE)
        domain = ".".join(self.zone.domain)
        fix = f"Write the name as SERVICE.service.{domain}, or as NODE.node.{domain}."
        if isinstance(lookup, zones.OutOfZone):
            return Cause("domain", f"the name does not end in the domain {quoted(domain)}", fix)
        return Cause("name-form", self.reply.reason, fix)

    # -- services ----------------------------------------------------------------------------------

    async def _service(self, lookup: ServiceName) -> Cause:
        name = lookup.name
        if isinstance(lookup, zones.VirtualLookup):
            if await self._value(ReadVirtualAddress(name)):
                return self._unreadable_service(name) or self._record_type()
            return await self._absent(lookup)
        instances = await self._value(_question(lookup))
        if not instances:
            return await self._absent(lookup)
        if isinstance(lookup, zones.ServiceLookup):
            instances, cause = causes.matching(instances, lookup)
            if cause is not None:
                return await self._unusable_service() or cause
        await self._trace_unreadable(lookup)
        only_passing = "dns_config.only_passing" if self.options.only_passing else ""
        return self._left_out(instances, _served(lookup), only_passing, self.dns)

    async def _absent(self, lookup: ServiceName) -> Cause:
        """The cause if the caller finds nothing for ``lookup``."""
        if cause := await self._unusable_service():
            return cause
        name = lookup.name
        if not self.visibility.may_read(self.caller, "service", name):
            return causes.not_visible(f"service {quoted(name)}")
        is_meshed = _served(lookup) and await self._value(ServiceHealth(name, connect=True))
        if not (is_meshed or (_served(lookup) and await self._value(ServiceHealth(name)))):
            return await self._unknown_service(name)
        services, sees_nodes = self.caller.readable("service"), self._sees_all_nodes
        if isinstance(lookup, zones.IngressLookup):
            if not (sees_nodes and services.has_all()):
                return causes.not_visible(f"ingress gateway of {quoted(name)}")
            fix = "List it in an ingress-gateway config entry, and start that gateway."
            return Cause("no-ingress", f"no running ingress gateway exposes {quoted(name)}", fix)
        if is_meshed:
            reason = f"{quoted(name)} is in the mesh, but has no virtual address yet"
            fix = 'Finish the upgrade of the servers, or give its proxy Mode = "transparent".'
            return Cause("no-virtual-address", reason, fix)
        if not (sees_nodes and services.has_caseless(name + PROXY_SUFFIX)):
            return causes.not_visible(f"sidecar of {quoted(name)}")
        reason = f"{quoted(name)} has no sidecar, so it is not in the mesh"
        return Cause("no-sidecar", reason, causes.NO_SIDECAR_FIX)

    async def _unknown_service(self, name: str) -> Cause:
        if cause := self._unreadable_service(name):
            reason = f"{cause.reason}; nor has the caller's token found an instance"
            return cause._replace(reason=reason)
        answer = await self.read(ServiceHealth(name), self.datacenter)
        if not self._sees_all_nodes or answer is None or answer.filtered:
            return causes.not_visible(f"instance of {quoted(name)}")
        here = self.zone.datacenter
        reason = f"no service {quoted(name)} is registered in {self.datacenter or here}"
        local = await self.read(ServiceHealth(name), "") if self.datacenter else None
        if local is not None and local.value:
            fix = f"It is registered in {here}: name that datacenter, or none."
            return Cause("datacenter", reason, fix)
        fix = "Register it, or correct the name. `lictor catalog services` lists the services."
        return Cause("unknown-service", reason, fix)

    async def _unusable_service(self) -> Cause | None:
        for name in self.subject.unusable_names:
            if not self.visibility.may_read(self.caller, "service", name):
                continue
            if found := await self._value(ServiceHealth(name)):
                return causes.unusable_name("service", found[0].service.name)
        return None

    def _left_out(
        self,
        instances: Sequence[CheckServiceNode],
        served: str,
        only_passing: str,
        reader: Authorizer,
    ) -> Cause:
        """The cause if none of ``instances`` is in the answer, although they match the name."""
        hidden = [unreadable_part(reader, each, served) for each in instances]
        if all(hidden):
            return self._unreadable(hidden[0])
        is_local = not self.datacenter
        found, cause = causes.healthy(instances, only_passing=only_passing, is_local=is_local)
        if cause is not None:
            return cause
        if part := next(filter(None, (unreadable_part(reader, it, served) for it in found)), ""):
            return self._unreadable(part)
        if self.reply.rcode == NXDOMAIN:
            reason = "the agent's copy of the catalog had no instance to answer with"
            return Cause("read-failed", reason, "Ask again. If it stays so, run `lictor doctor`.")
        return self._record_type()

    async def _trace_unreadable(self, lookup: zones.ServiceLookup | zones.IngressLookup) -> None:
        if reads_catalog(self.dns):
            return
        for instance in await self._value(_question(lookup)):
            if part := unreadable_part(self.dns, instance, _served(lookup)):
                self.trace.omit(instance, self._unreadable(part).reason)

    # -- other names -------------------------------------------------------------------------------

    async def _node(self, name: str) -> Cause:
        for typed in self.subject.unusable_names:
            if node := await self._value(ReadNode(typed)):
                return causes.unusable_name("node", node.name)
        node = await self._value(ReadNode(name))
        spellings = [node.name] if node else self.subject.spellings(name)
        if not any(each in self.dns.readable("node") for each in spellings):
            return self._unreadable(f"the node {quoted(name)}")
        if node is not None:
            return self._record_type()
        fix = "Correct the name. `lictor catalog nodes` lists the nodes."
        return Cause("unknown-node", f"there is no node {quoted(name)}", fix)

    async def _query(self, name: str) -> Cause:
        match: QueryMatch | None = await self._value(ExecuteQuery(name))
        if match is None:
            for typed in self.subject.unusable_names:
                if await self._value(ExecuteQuery(typed)):
                    return causes.unusable_name("prepared query", typed)
            fix = "Create it, or correct the name. GET /v1/query lists the queries."
            return Cause("unknown-query", f"there is no prepared query {quoted(name)}", fix)
        criteria = match.query.service
        lookup = zones.ServiceLookup(criteria.service.lower(), connect=criteria.connect)
        instances = await self._value(_question(lookup))
        if not instances:
            return await self._absent(lookup)
        ignored = criteria.ignore_check_ids or ()
        objection = exclusion_reasons(criteria)
        reasons = [objection(replace(each, checks=())) for each in instances]
        selected = [
            replace(each, checks=tuple(it for it in each.checks if it.check_id not in ignored))
            for each, reason in zip(instances, reasons, strict=True)
            if not reason or not objection(each)
        ]
        if not selected:
            reason = f"the query excludes every instance of {quoted(lookup.name)}; of one, "
            fix = "Correct the query, or the registration."
            return Cause("query-filter", reason + reasons[0], fix)
        if match.has_token and not match.nodes and not all(map(objection, selected)):
            reason = f"the query's stored token may not read the instances of {quoted(lookup.name)}"
            return Cause("query-token", reason, "Give it service:read and node:read on them.")
        only_passing = "the query's OnlyPassing" if criteria.only_passing else ""
        reader = self.caller if match.has_token else self.dns
        return self._left_out(selected, _served(lookup), only_passing, reader)

    async def _reverse(self, address: str) -> Cause:
        owner = await self._value(FindAddress(address))
        if owner is None:
            if not reads_catalog(self.caller):
                return causes.HIDDEN_OWNER
            return Cause("unknown-address", self.reply.reason, "Correct the address.")
        if owner.node not in self.dns.readable("node"):
            return self._unreadable(f"the node {quoted(owner.node)}")
        if owner.service and owner.service not in self.dns.readable("service"):
            return self._unreadable(f"the service {quoted(owner.service)}")
        if self.reply.rcode == NXDOMAIN:
            kind = "service" if owner.service else "node"
            return causes.unusable_name(kind, owner.service or owner.node)
        return Cause("record-type", self.reply.reason, "Ask for the record type PTR.")

    # -- parts -------------------------------------------------------------------------------------

    @property
    def _sees_all_nodes(self) -> bool:
        return self.caller.readable("node").has_all()

    async def _value(self, question: Question) -> Any:
        answer = await self.read(question, self.datacenter)
        return () if answer is None else answer.value

    def _unreadable(self, what: str) -> Cause:
        return causes.unreadable_to_dns(what, has_dns_token=self.has_dns_token)

    def _unreadable_service(self, name: str) -> Cause | None:
        is_readable = self.visibility.may_read(self.dns, "service", name)
        return None if is_readable else self._unreadable(f"the service {quoted(name)}")

    def _record_type(self) -> Cause:
        fix = OTHER_TYPE + " Or register an address of that kind."
        return Cause("record-type", self.reply.reason, fix)


def _question(lookup: zones.ServiceLookup | zones.IngressLookup) -> ServiceHealth:
    if isinstance(lookup, zones.IngressLookup):
        return ServiceHealth(lookup.name, ingress=True)
    return ServiceHealth(lookup.name, connect=lookup.connect)


def _served(lookup: ServiceName) -> str:
    """The service whose proxies or gateways ``lookup`` is about; empty for its own instances."""
    return "" if isinstance(lookup, zones.ServiceLookup) and not lookup.connect else lookup.name
