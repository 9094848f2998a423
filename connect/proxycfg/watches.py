"""The requests with which a proxy watches its agent, and their latest responses. Pure."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final, Protocol

import msgspec

from lictor.connect.discovery.chain import Chain
from lictor.connect.discovery.config_entries import MeshSettings
from lictor.connect.discovery.traffic_entries import Subset
from lictor.connect.intentions.jwt_config import JWTProvider

from . import agent_responses as api
from . import mesh_gateways
from .agent_api import AgentFailure, Question
from .neighbors import Neighbors
from .settings import merged
from .snapshot import TRANSPARENT, Address
from .spec import QUERY, ProxySpec, UpstreamSpec

QUERY_INTERVAL: Final = 10.0
"""Seconds between executions of a prepared query, which cannot block."""
QUERY_LIMIT: Final = "200"
MERGED: Final = ("merge-central-config", "true")
TERMINATING: Final = "terminating-gateway"


class Reader(Protocol):
    """The latest responses of the agent. Reading a resource keeps it watched."""

    failing: dict[Question, AgentFailure]
    """The watches that fail at present. Each keeps its last response."""

    def read[T](self, question: Question, shape: type[T]) -> T | None:
        """The latest response to ``question``; ``None`` while there is none."""

    def instances(self, question: Question) -> tuple[api.ServiceEntry, ...] | None:
        """:meth:`read` for a health query."""

    def projected[T](
        self,
        question: Question,
        convert: Callable[[api.ServiceEntry], T | None],
        *,
        key: Callable[[T], Any] | None = None,
    ) -> tuple[T, ...]:
        """Its instances, converted as by :func:`~lictor.runtime.projection.project`."""


@dataclass(slots=True)
class AgentResponses:
    """What a snapshot is built from. The watcher sets the fields; the methods read on demand."""

    reader: Reader
    spec: ProxySpec | None = None
    roots: api.CARoots | None = None
    leaf: api.LeafCert | None = None
    rules: tuple[api.IntentionEntry, ...] | None = None
    rules_index: int = 0
    default_allow: bool | None = None
    service_defaults: api.ServiceDefaultsEntry | None = None
    proxy_defaults: api.ProxyDefaultsEntry | None = None
    mesh: MeshSettings | None = None
    chains: dict[Question, Chain] = field(default_factory=dict)
    jwt_providers: tuple[JWTProvider, ...] = ()
    key_sets: Mapping[str, str] = field(default_factory=dict)
    callable_services: tuple[api.TopologyUpstream, ...] = ()
    """The services that intentions let a transparent proxy call."""
    destinations: dict[str, list[Address]] = field(default_factory=dict)
    """The external addresses of those of them that have no instance."""
    neighbors: Neighbors = field(default_factory=Neighbors)
    exposed_checks: api.ExposedChecks = field(default_factory=api.ExposedChecks)

    @property
    def settings(self) -> api.ProxySettings:
        """The proxy's settings, merged with the defaults that are known."""
        own = self.spec.settings if self.spec else api.ProxySettings()
        return merged(own, *filter(None, (self.service_defaults, self.proxy_defaults)))

    @property
    def datacenter(self) -> str:
        """The proxy's datacenter; empty until its leaf is known."""
        return self.leaf.service_uri.partition("/dc/")[2].partition("/")[0] if self.leaf else ""

    @property
    def transparent(self) -> bool:
        """Whether the proxy is transparent."""
        return self.settings.mode == TRANSPARENT

    @property
    def upstreams(self) -> tuple[UpstreamSpec, ...]:
        """The upstreams of the registration, followed by the implicit ones."""
        declared = self.spec.upstreams if self.spec else ()
        if not self.transparent:
            return declared
        names = {each.name.lower() for each in declared if self.is_local(each)}
        implicit = []
        allowed = (each.name for each in self.callable_services)
        for name in dict.fromkeys((*self.neighbors.services, *allowed)):
            spec = UpstreamSpec(name, Address(host="", port=0), implicit=True)
            outside = self.destinations.get(name, ())
            if outside:
                implicit += [replace(spec, external=address) for address in outside]
            elif name.lower() not in names:
                implicit.append(spec)
        return (*declared, *implicit)

    def is_local(self, upstream: UpstreamSpec) -> bool:
        """Whether ``upstream`` is a service of the proxy's datacenter."""
        return upstream.kind != QUERY and upstream.datacenter in {"", self.datacenter}

    def targets(self, chain: Chain) -> dict[str, Question]:
        """The watches for the instances of each target in ``chain``, by target id."""
        return instances_questions(chain, transparent=self.transparent)

    def instances(self, question: Question) -> tuple[api.ServiceEntry, ...]:
        """The result of a health query; empty while there is none."""
        return self.reader.instances(question) or ()

    def query_result(self, upstream: UpstreamSpec) -> api.QueryResult | None:
        """The result of a prepared query."""
        where = (("dc", upstream.datacenter),) if upstream.datacenter else ()
        query = (("connect", "true"), ("limit", QUERY_LIMIT), *where)
        question = Question(f"/v1/query/{upstream.name}/execute", query, every=QUERY_INTERVAL)
        return self.reader.read(question, api.QueryResult)

    def mesh_gateways(self, datacenter: str) -> list[api.ServiceEntry] | None:
        """The instances of the mesh gateways in ``datacenter``; ``None`` if it has none."""
        names = self.reader.read(mesh_gateways.names_question(datacenter), dict[str, object])
        if names == {}:
            return None
        questions = (mesh_gateways.instances_question(name, datacenter) for name in names or ())
        return [each for question in questions for each in self.instances(question)]


def chain_question(service: str, datacenter: str = "") -> Question:
    """The watch for the discovery chain of ``service``."""
    query = (("compile-dc", datacenter),) if datacenter else ()
    return Question(f"/v1/discovery-chain/{service}", (*query, ("durations", "text")))


def defaults_question(service: str) -> Question:
    """The watch for the ``service-defaults`` of ``service``."""
    return Question(
        f"/v1/config/service-defaults/{service}", (("durations", "text"),), optional=True
    )


def addresses_question(service: str, datacenter: str) -> Question:
    """A transparent proxy's watch for all instances of ``service``, which have its addresses."""
    return Question(f"/v1/health/connect/{service}", (("dc", datacenter), MERGED))


def instances_questions(chain: Chain, *, transparent: bool = False) -> dict[str, Question]:
    """The watches for the instances of each target in ``chain``, by target id.

    For a ``transparent`` proxy, that of a plain service equals :func:`addresses_question`.
    """
    return {
        name: connect_question(each.service, each.datacenter, each.subset, merged=transparent)
        for name, each in chain.targets.items()
    }


def connect_question(
    service: str, datacenter: str, subset: Subset, *, merged: bool = False
) -> Question:
    """The watch for the mesh endpoints of a subset. A terminating gateway filters for itself."""
    if subset.filter:
        either = f'({subset.filter}) or Service.Kind == "{TERMINATING}"'
        subset = msgspec.structs.replace(subset, filter=either)
    query = (("dc", datacenter), *([MERGED] if merged else []), *subset_query(subset))
    return Question(f"/v1/health/connect/{service}", query)


def subset_query(subset: Subset) -> tuple[tuple[str, str], ...]:
    """The parameters of a health query that select ``subset``."""
    given = (("filter", subset.filter), ("passing", "1" if subset.only_passing else ""))
    return tuple(each for each in given if each[1])
