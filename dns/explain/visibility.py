"""What the caller of an explanation may see of the registry.

An explanation resolves the name from the records that both the DNS token and its caller may read.

Invariants
    I1  No record that the caller may not read reaches the resolver or the diagnosis.
    I2  A denial and a remark follow from the name, the caller's permissions and readable records.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from copy import copy
from typing import Any, Final, override

from msgspec.structs import replace

from lictor.dns import zone as zones
from lictor.dns.backend import Cached, DNSBackend, Registry
from lictor.dns.options import DNSOptions
from lictor.registry.acl.agent_health import reads_catalog
from lictor.registry.acl.authorizer import MANAGEMENT, Authorizer, Resource, compile_rights
from lictor.registry.acl.dns_access import DNSAccess
from lictor.registry.acl.permissions import denial
from lictor.registry.compat.url import quoted
from lictor.registry.errors import RegistryError
from lictor.registry.model.questions import catalog, prepared_queries
from lictor.registry.model.questions.base import Question
from lictor.registry.model.records import CheckServiceNode
from lictor.registry.queries.answer import Answer
from lictor.runtime.interfaces import Runtime

from .subject import Subject

NO_PERMISSIONS: Final = compile_rights((), "deny")

_LISTED: Final[dict[type[Question], Sequence[Resource]]] = {
    catalog.ReadVirtualAddress: (),
    catalog.ReadNode: (),
    catalog.ListNodes: ("node",),
    catalog.NameServices: ("service",),
    prepared_queries.ListQueries: ("query",),
}
"""The resources of which an answer can have any name. Other answers have services and nodes."""


class Visibility:
    """The caller's view of the records about ``subject``. Without ``access``, ACLs are off."""

    def __init__(self, access: DNSAccess | None, zone: zones.Zone, subject: Subject) -> None:
        self._access, self._zone, self._subject = access, zone, subject
        self._authorizers: dict[str, Authorizer] = {}
        self._unseen: dict[str, None] = {}

    def remark(self) -> str:
        """What the reads so far may have left out, in words; empty if nothing."""
        if not self._unseen:
            return ""
        hidden = " or ".join(self._unseen)
        return f"the caller's token may not read {hidden}, so DNS may answer with more"

    async def authorizer(self, datacenter: str = "") -> Authorizer:
        """The caller's permissions in ``datacenter``; empty is the local one.

        Raises:
            RegistryError: the caller's token cannot be resolved in the local datacenter.
        """
        if self._access is None:
            return MANAGEMENT
        if datacenter not in self._authorizers:
            try:
                found = await self._access.caller(datacenter or self._zone.datacenter)
            except RegistryError:
                if not datacenter:
                    raise
                found = NO_PERMISSIONS  # as a local token has there
            self._authorizers[datacenter] = found
        return self._authorizers[datacenter]

    async def require_subject(self) -> None:
        """Raise PermissionDenied unless the caller may read something that the name can mean."""
        caller, lookup = await self.authorizer(), self._subject.lookup
        resource: Resource
        match lookup:
            case zones.ServiceLookup() | zones.IngressLookup() | zones.VirtualLookup():
                resource = "service"
            case zones.NodeLookup():
                resource = "node"
            case zones.QueryLookup() if not caller.allows("agent", self._zone.node, "read"):
                resource = "query"
            case _:
                return
        names = (lookup.name, *self._subject.unusable_names)
        if not any(self.may_read(caller, resource, name) for name in names):
            raise denial(caller, "read", resource, name=lookup.name)

    def may_read(self, authorizer: Authorizer, resource: Resource, name: str) -> bool:
        """Whether ``name`` is readable, in lower case or as the question spells it."""
        return any(map(authorizer.readable(resource).has_caseless, self._subject.spellings(name)))

    async def filter(self, question: Question, datacenter: str, answer: Answer) -> Answer:
        """``answer`` without what the caller may not read (I1)."""
        caller = await self.authorizer(datacenter)
        gaps = list(self._gaps(caller, question))
        self._unseen.update(dict.fromkeys(gaps))
        if not answer.value or (reads_catalog(caller) and not gaps):
            return answer
        answer = copy(answer)
        answer.value = _readable(caller, question, answer.value)
        return answer

    def _gaps(self, caller: Authorizer, question: Question) -> Iterator[str]:
        """What the caller may not read of any possible answer to ``question`` (I2)."""
        lists: Sequence[Resource] = _LISTED.get(type(question), ("service", "node"))
        match question:
            case catalog.ServiceHealth(name=name, ingress=False):
                if not self.may_read(caller, "service", name):
                    yield f"the service {quoted(name)}"
                lists = lists if question.connect else ("node",)
            case catalog.ServiceHealth(name=name) | catalog.ReadVirtualAddress(service=name):
                if not caller.readable("service").has_caseless(name):
                    yield f"the service {quoted(name)}"
            case catalog.ReadNode(node=name) if not self.may_read(caller, "node", name):
                yield f"the node {quoted(name)}"
        for resource in lists:
            if not caller.readable(resource).has_all():
                yield "all prepared queries" if resource == "query" else f"all {resource}s"


def _readable(caller: Authorizer, question: Question, value: Any) -> Any:
    """The part of ``value`` that the servers would return to ``caller``."""
    services, nodes = caller.readable("service"), caller.readable("node")
    match question:
        case catalog.ReadVirtualAddress(service=name):
            return value if services.has_caseless(name) else ""
        case catalog.ReadNode():
            return value if value.name in nodes else None
        case catalog.FindAddress():
            # An address has one owner, so a visible one would show that no hidden one comes first.
            return value if reads_catalog(caller) else None
        case catalog.ListNodes():
            return [node for node in value if node.name in nodes]
        case catalog.NameServices():
            return {name: tags for name, tags in value.items() if name in services}
        case prepared_queries.ListQueries():
            return [query for query in value if caller.allows("query", query.name, "read")]
        case _:
            return _readable_instances(caller, question, value)


def _readable_instances(caller: Authorizer, question: Question, value: Any) -> Any:
    match question:
        case catalog.ServiceHealth(name=name):
            return _instances(caller, value, name if question.connect or question.ingress else "")
        case prepared_queries.FindInstances(service=name):
            return _instances(caller, value, name if question.connect else "")
        case prepared_queries.ExecuteQuery() if not value.has_token:
            criteria = value.query.service
            found = _instances(caller, value.nodes, criteria.service if criteria.connect else "")
            is_whole = len(found) == len(value.nodes)
            return value if is_whole else replace(value, nodes=tuple(found), distances=())
        case prepared_queries.ExecuteQuery() | prepared_queries.FailOverQuery():
            return value  # the query's stored token shows these instances to every caller
        case _:
            raise AssertionError(f"no rule filters the answer to {type(question).__name__}")


def _instances(
    caller: Authorizer, instances: Iterable[CheckServiceNode], served: str
) -> list[CheckServiceNode]:
    """The readable ``instances``. ``served`` is the service whose proxies or gateways they are."""
    return [each for each in instances if not unreadable_part(caller, each, served)]


def unreadable_part(authorizer: Authorizer, instance: CheckServiceNode, served: str = "") -> str:
    """The service or node that hides ``instance`` from a token, in words; empty if none does."""
    service, services = instance.service, authorizer.readable("service")
    if served and not (service.connect.native and service.name.lower() == served.lower()):
        destination = service.proxy.destination_service_name
        if not (destination in services if destination else services.has_caseless(served)):
            return f"the service {quoted(destination or served)}"
    if service.name not in services:
        return f"the service {quoted(service.name)}"
    if instance.node.name not in authorizer.readable("node"):
        return f"the node {quoted(instance.node.name)}"
    return ""


class VisibleBackend(DNSBackend):
    """Reads ``registry``, and leaves out what the caller may not read."""

    def __init__(
        self,
        visibility: Visibility,
        registry: Registry,
        runtime: Runtime,
        options: DNSOptions,
        cached: Cached | None = None,
    ) -> None:
        super().__init__(registry, runtime, options, cached)
        self._visibility = visibility
        self.has_read = False
        """Whether a read was tried, so that the token can matter."""
        self.unreachable: set[str] = set()
        """The datacenters that were read, and have no route."""

    @override
    async def read(
        self, question: Question, datacenter: str = "", *, until: float
    ) -> Answer | None:
        self.has_read = True
        answer = await super().read(question, datacenter, until=until)
        if answer is None:
            self.unreachable.add(datacenter)
            return None
        return await self._visibility.filter(question, datacenter, answer)
