"""``/v1/lictor/doctor``: reads the facts with the caller's token, and runs the checks on them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from functools import partial
from typing import Any, Final, TypedDict, TypeVar

from lictor.connect.intentions.match import WILDCARD
from lictor.registry.acl.authorizer import Authorizer, compile_rights
from lictor.registry.doctor.checks import run_checks
from lictor.registry.doctor.facts import CheckResult, Facts, Member, Unknown
from lictor.registry.doctor.gateways import backends
from lictor.registry.doctor.mesh import upstreams
from lictor.registry.errors import PermissionDenied, RegistryError
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model import questions as q
from lictor.registry.model.operator import ListProxies, ReadServers

from .datacenter_survey import reads_catalog, survey
from .intentions.responses import intentions

T = TypeVar("T")

LEFT: Final = 3
FAILED: Final = 4
"""Serf's member statuses."""

ROUTING_KINDS: Final = frozenset({"service-router", "service-splitter", "service-resolver"})

route = RouteTable("lictor")


class Diagnosis(TypedDict):
    """The results of all checks."""

    Checks: list[CheckResult]


@route("GET", "/v1/lictor/doctor", acl="public", local_acl=True, since="lictor", forward="reads")
async def diagnose(request: Request) -> Reply[Diagnosis]:
    """Check servers, certificates, services, proxies and federation, as far as the token may."""
    server, config = request.server, request.config
    check_datacenter(request.query, config.datacenter)
    try:
        authorizer = request.authorizer
    except PermissionDenied as denial:
        return Reply.of({"Checks": await _without_token(request, denial)})

    async def read(question: q.Question) -> Any:
        return (await server.read(question)).value

    found: list[Any] = await asyncio.gather(
        _leader_error(read(q.ReadNode(config.node_name))),
        _or_unknown(server.operate(ReadServers())),
        _or_unknown(read(q.DumpServices())),
        _or_unknown(read(q.ReadCARoots())),
        _or_unknown(read(q.ListIntentions())),
        _or_unknown(read(q.ListConfigEntries(""))),
        _or_unknown(server.operate(ListProxies())),
        _or_unknown(survey(request, authorizer)),
    )
    leader, servers, instances, roots, rules, entries, proxies, datacenters = found
    elsewhere = Unknown("it is about the datacenter of the agent that is asked")
    facts = partial(
        Facts,
        now=request.context.runtime.clock.wall(),
        node=config.node_name,
        datacenter=config.datacenter,
        datacenters=datacenters,
        reads_all_services=reads_catalog(authorizer),
        no_leader=leader,
        agent=elsewhere if request.context.is_remote else _self_check(request, authorizer),
        members=elsewhere if request.context.is_remote else _members(request, authorizer),
        servers=servers,
        instances=instances,
        entries=entries,
        roots=roots if config.connect else Unknown("the service mesh is not enabled"),
        default_allow=config.default_allow,
        proxies=proxies if isinstance(proxies, Unknown) else proxies.proxies,
        postdated_leaves={
            service: leaf
            for service, leaf in request.agent.postdated_leaves().items()
            if not request.context.is_remote and authorizer.allows("service", service, "read")
        },
    )

    def check() -> list[CheckResult]:
        others = () if type(datacenters) is Unknown else datacenters
        declared = upstreams(() if type(instances) is Unknown else instances, others)
        called = {name for _, name in declared}
        called |= {name for _, name in backends(() if type(entries) is Unknown else entries)}
        return run_checks(
            facts(
                intentions=rules if isinstance(rules, Unknown) else intentions(rules),
                routed=entries if isinstance(entries, Unknown) else _routed(entries, called),
                readable_intentions=frozenset(
                    name for name in called if authorizer.allows("intentions", name, "read")
                ),
            )
        )

    return Reply.of({"Checks": await request.offload(check)})


async def _without_token(request: Request, denial: PermissionDenied) -> list[CheckResult]:
    """The public findings, if broken ACL replication may be why the token is not accepted."""
    own = request.config.datacenter
    datacenters = await _or_unknown(survey(request, compile_rights((), "deny")))
    if isinstance(datacenters, Unknown) or datacenters[own].stopped_acls is None:
        raise denial
    hidden = Unknown(f"the token is not accepted here: {denial}")
    facts = Facts(
        now=request.context.runtime.clock.wall(),
        node=request.config.node_name,
        datacenter=own,
        datacenters=datacenters,
        no_leader="",
        agent=hidden,
        servers=hidden,
        members=hidden,
        instances=hidden,
        roots=hidden,
        intentions=hidden,
        entries=hidden,
        default_allow=False,
        readable_intentions=frozenset(),
        reads_all_services=False,
        routed=hidden,
        proxies=hidden,
        postdated_leaves={},
    )
    return await request.offload(run_checks, facts)


async def _or_unknown(fact: Awaitable[T]) -> T | Unknown:
    try:
        return await fact
    except RegistryError as error:
        return Unknown(str(error))


async def _leader_error(read: Awaitable[object]) -> str:
    try:
        await read
    except PermissionDenied:
        pass  # only a leader's confirmation precedes a denial
    except RegistryError as error:
        return str(error)
    return ""


def _self_check(request: Request, authorizer: Authorizer) -> Any:
    if not authorizer.allows("agent", request.config.node_name, "read"):
        return Unknown("the token lacks operator:read and agent:read")
    return request.agent.self_check()


def _members(request: Request, authorizer: Authorizer) -> list[Member]:
    return [
        Member(
            name=each.name,
            is_server=each.tags.get("role") == "consul",
            is_failed=each.status == FAILED,
            version=each.tags.get("build", "").partition(":")[0],
        )
        for each in request.agent.members() or ()
        if each.status != LEFT and authorizer.allows("node", each.name, "read")
    ]


def _routed(entries: list[Any], called: set[str]) -> frozenset[str]:
    """The services that are routed elsewhere or reached through a terminating gateway."""
    names: set[str] = set()
    for entry in entries:
        kind = entry.__struct_config__.tag
        if kind in ROUTING_KINDS:
            names.add(entry.name)
        elif kind == "terminating-gateway":
            linked = {service.name for service in entry.services or ()}
            names |= called if WILDCARD in linked else linked
    return frozenset(name.lower() for name in names)
