"""``/v1/lictor/doctor``: reads the facts with the caller's token, and runs the checks on them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from typing import Any, Final, TypedDict

import msgspec

from lictor import phrases
from lictor.connect.records import RUN_PREFIX
from lictor.registry.acl.agent_health import visible_report
from lictor.registry.acl.authorizer import MANAGEMENT, Authorizer, compile_rights
from lictor.registry.agent.facade import AgentFacade
from lictor.registry.doctor.checks import run_checks
from lictor.registry.doctor.facts import CheckResult, Facts, ManagedHosts, Member, Unknown
from lictor.registry.doctor.outcomes import called_datacenters
from lictor.registry.errors import NoToken, PermissionDenied, RegistryError
from lictor.registry.http.api.intentions.responses import intentions
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request, ServerContext
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model import sync_status
from lictor.registry.model.acl import ACLPolicy, BindingRule
from lictor.registry.model.operator.agents import AgentReport, ListAgents, ReadServers
from lictor.registry.model.operator.cluster import ReadFormat, ReadQuota
from lictor.registry.model.operator.hosts import ReadRotation
from lictor.registry.model.operator.mesh import ListProxies, ReadTraffic
from lictor.registry.model.operator.migration import ReadMigration
from lictor.registry.model.questions.acl import (
    IsBootstrapOpen,
    ListAuthMethods,
    ListBindingRules,
    ListPolicies,
)
from lictor.registry.model.questions.base import Question
from lictor.registry.model.questions.catalog import ChecksInState, DumpServices, ReadNode
from lictor.registry.model.questions.cluster import ListHosts, ReadAgentCA
from lictor.registry.model.questions.history import ReadHistoryStatus
from lictor.registry.model.questions.kv import ListKeys
from lictor.registry.model.questions.mesh import ListConfigEntries, ListIntentions, ReadCARoots
from lictor.registry.model.records import CRITICAL, SERF_HEALTH
from lictor.registry.rpc.timeouts import within
from lictor.runtime.tasks import cancel_and_wait

from .datacenter_survey import instances_of, survey

LEFT: Final = 3
FAILED: Final = 4
"""Serf's member statuses."""

LEADER_WAIT: Final = 3.0
"""Seconds that an agent which knows no leader waits for one. An election takes less."""
SERVER_WAIT: Final = 1.0
"""Seconds that it then waits for the report of a server."""

OTHER_AGENTS: Final = AgentReport(node="the other agents", state="unreachable")

route = RouteTable("lictor")


class Diagnosis(TypedDict):
    """The results of all checks."""

    Checks: list[CheckResult]
    """The result of each check, also of those that passed."""


@route("GET", "/v1/lictor/doctor", acl="public", local_acl=True, since="lictor", forward="reads")
async def diagnose(request: Request) -> Reply[Diagnosis]:
    """Check servers, certificates, services, proxies and federation, as far as the token may."""
    check_datacenter(request.query, request.config.datacenter)
    try:
        authorizer = request.authorizer
    except PermissionDenied as denial:
        checks = await _without_token(request.context, denial)
    else:
        context = request.context
        if (tokens := context.tokens) and tokens.is_root(request.secret):
            context = replace(context, server=context.server.with_token(tokens.dns))
        checks = await request.offload(run_checks, await _read_facts(context, authorizer))
    return Reply.of({"Checks": checks})


async def leader_facts(context: ServerContext) -> Facts:
    """What the leader sees without a token: its whole datacenter, and what is public of others."""
    remote = MANAGEMENT if context.tokens is None else compile_rights((), "deny")
    return await _read_facts(context, MANAGEMENT, remote)


def own_facts(context: ServerContext) -> Facts:
    """What an agent knows about itself, without a server."""
    agent = _agent(context)
    report = AgentReport(
        node=context.config.node_name, state="reported", health=agent.reporter.health()
    )
    return replace(
        _unknown_facts(context, MANAGEMENT, Unknown("the leader checks the datacenter")),
        agent=agent.self_check(),
        agents=[report],
        postdated_leaves=agent.postdated_leaves(),
    )


async def _read_facts(
    context: ServerContext, authorizer: Authorizer, remote_authorizer: Authorizer | None = None
) -> Facts:
    server, config = context.server, context.config

    async def read(question: Question) -> Any:
        return (await server.read(question)).value

    if no_leader := await _leader_error(context):
        return await _facts_without_leader(context, authorizer, no_leader)
    found: list[Any] = await asyncio.gather(
        _or_unknown(server.operate(ReadServers())),
        _or_unknown(read(DumpServices())),
        _or_unknown(read(ReadCARoots())),
        _or_unknown(read(ListIntentions())),
        _or_unknown(read(ListConfigEntries(""))),
        _or_unknown(server.operate(ListProxies())),
        _or_unknown(survey(context, authorizer, remote_authorizer)),
        _agents(context, authorizer),
        _or_unknown(read(ReadHistoryStatus())),
        _or_unknown(context.server.operate(ReadTraffic())),
        _or_unknown(_is_bootstrap_open(context)),
        _or_unknown(read(ListKeys(sync_status.PREFIX))),
        _or_unknown(server.operate(ReadQuota())),
        _or_unknown(_managed_hosts(context)),
        _or_unknown(context.server.operate(ReadMigration())),
        _or_unknown(context.server.operate(ReadFormat())),
        _or_unknown(_policies(context)),
        _or_unknown(read(ListKeys(RUN_PREFIX))),
    )
    run_keys = found.pop()
    servers, instances, roots, rules, entries, proxies, datacenters, *more, policies = found
    agents, past, traffic, is_bootstrap_open, sync_keys, quota, hosts, migration, format_ = more
    elsewhere = Unknown("it is about the datacenter of the agent that is asked")
    facts = Facts(
        now=context.runtime.clock.wall(),
        node=config.node_name,
        datacenter=config.datacenter,
        is_remote=context.is_remote,
        datacenters=datacenters,
        authorizer=authorizer,
        agents=agents,
        history=past,
        is_bootstrap_open=is_bootstrap_open,
        traffic=traffic,
        quota=quota,
        hosts=hosts,
        migration=migration,
        format=format_,
        sync_keys=sync_keys,
        run_keys=run_keys,
        policies=policies,
        kubernetes_rules=await _or_unknown(_kubernetes_rules(context)),
        intentions=rules
        if isinstance(rules, Unknown)
        else await _offload(context, intentions, rules),
        no_leader="",
        agent=elsewhere if context.is_remote else _self_check(context, authorizer),
        members=elsewhere if context.is_remote else _members(context, authorizer),
        servers=servers,
        instances=instances,
        entries=entries,
        roots=roots if config.connect else Unknown("the service mesh is not enabled"),
        default_allow=await context.default_allow(),
        proxies=proxies if isinstance(proxies, Unknown) else proxies.proxies,
        postdated_leaves={} if context.is_remote else _postdated_leaves(context, authorizer),
    )

    others = sorted(await _offload(context, called_datacenters, facts))
    remote = await asyncio.gather(*(instances_of(context, each) for each in others))
    return replace(facts, remote_instances=dict(zip(others, remote, strict=True)))


async def _facts_without_leader(
    context: ServerContext, authorizer: Authorizer, no_leader: str
) -> Facts:
    """What this agent has seen itself, and the server that it uses."""
    facts = _public_facts(context, authorizer, no_leader)
    request = context.server.operate(ListAgents(local=True))
    found = await _or_unknown(within(context.runtime.clock, SERVER_WAIT, request, peer="a server"))
    reports = [*(() if isinstance(found, Unknown) else found.agents), OTHER_AGENTS]
    if context.is_remote:
        return replace(facts, agents=reports)
    return replace(
        facts,
        agents=_with_own_report(context, authorizer, reports),
        agent=_self_check(context, authorizer),
        members=_members(context, authorizer),
        postdated_leaves=_postdated_leaves(context, authorizer),
    )


def _public_facts(context: ServerContext, authorizer: Authorizer, no_leader: str) -> Facts:
    """What any caller may learn while there is no leader."""
    facts = _unknown_facts(context, authorizer, Unknown(no_leader))
    starts = _agent(context).self_check().certificate_starts.values()
    is_early = any(start > facts.now for start in starts)
    return replace(facts, no_leader=no_leader, is_own_certificate_early=is_early)


def _postdated_leaves(
    context: ServerContext, authorizer: Authorizer
) -> dict[str, tuple[float, bool]]:
    leaves = _agent(context).postdated_leaves().items()
    return {name: leaf for name, leaf in leaves if authorizer.allows("service", name, "read")}


def _agent(context: ServerContext) -> AgentFacade:
    assert context.agent is not None
    return context.agent


async def _offload[T](context: ServerContext, function: Callable[[Any], T], argument: object) -> T:
    return await context.workers.run_whole(partial(function, argument), size_bytes=0)


async def _is_bootstrap_open(context: ServerContext) -> bool:
    if context.acl_cache is None:
        return False
    return bool((await context.server.read(IsBootstrapOpen())).value)


async def _policies(context: ServerContext) -> list[ACLPolicy]:
    if context.acl_cache is None:
        return []
    return list((await context.server.read(ListPolicies())).value)


async def _kubernetes_rules(context: ServerContext) -> list[BindingRule]:
    if context.acl_cache is None:
        return []
    methods = (await context.server.read(ListAuthMethods())).value
    if not (names := {it.name.lower() for it in methods if it.type == "kubernetes"}):
        return []
    rules = (await context.server.read(ListBindingRules())).value
    return [it for it in rules if it.auth_method.lower() in names]


async def _managed_hosts(context: ServerContext) -> ManagedHosts | None:
    server, own = context.server, context.config.datacenter
    ca = (await server.read(ReadAgentCA())).value
    if ca is None:
        return None
    progress = await _or_unknown(server.operate(ReadRotation())) if ca.rotating else None
    hosts = (await server.read(ListHosts(own))).value
    local = {each.name.lower(): each for each in hosts if each.datacenter == own}
    remote = [each for each in hosts if each.server and each.datacenter != own]
    return ManagedHosts(ca=ca, local=local, progress=progress, remote_servers=remote)


async def _agents(context: ServerContext, authorizer: Authorizer) -> list[AgentReport] | Unknown:
    """The live agents, and the failed client agents as unreachable."""
    live, failed = await asyncio.gather(
        _live_agents(context, authorizer), _or_unknown(_failed_agents(context))
    )
    if isinstance(live, Unknown):
        return live
    if isinstance(failed, Unknown):
        return [*live, AgentReport(node="any failed agent", state="unreachable")]
    unseen = sorted(failed - {each.node for each in live})
    readable = (name for name in unseen if authorizer.allows("agent", name, "read"))
    return [*live, *(AgentReport(node=name, state="unreachable") for name in readable)]


async def _failed_agents(context: ServerContext) -> set[str]:
    """From gossip; for another datacenter, from its catalog."""
    if context.is_remote:
        checks = (await context.server.read(ChecksInState(CRITICAL))).value
        return {each.node for each in checks if each.check_id == SERF_HEALTH}
    members = _agent(context).members() or ()
    return {it.name for it in members if it.status == FAILED and it.tags.get("role") != "consul"}


async def _live_agents(
    context: ServerContext, authorizer: Authorizer
) -> list[AgentReport] | Unknown:
    """The leader's list, in which this agent speaks for itself: it may be unable to report."""
    if context.is_remote:
        found = await _or_unknown(context.server.operate(ListAgents()))
        return found if isinstance(found, Unknown) else list(found.agents)
    reporter = _agent(context).reporter
    found, _ = await asyncio.gather(
        _or_unknown(context.server.operate(ListAgents())), _or_unknown(reporter.check_tokens())
    )
    if isinstance(found, Unknown):
        own = _with_own_report(context, authorizer, [])
        return [*own, OTHER_AGENTS] if own else found
    return _with_own_report(context, authorizer, list(found.agents))


def _with_own_report(
    context: ServerContext, authorizer: Authorizer, reports: list[AgentReport]
) -> list[AgentReport]:
    node, health = context.config.node_name, _agent(context).reporter.health()
    listed = next((it for it in reports if it.node == node), OTHER_AGENTS)
    own = msgspec.structs.replace(
        listed, node=node, state="reported", self_check=None, health=health
    )
    return [
        *filter(None, [visible_report(authorizer, own)]),
        *(it for it in reports if it.node != node),
    ]


async def _without_token(context: ServerContext, denial: PermissionDenied) -> list[CheckResult]:
    """The public findings, if an outage or broken ACL replication may be why the token fails."""
    own = context.config.datacenter
    nothing = compile_rights((), "deny")
    if not isinstance(denial, NoToken) and (no_leader := await _leader_error(context)):
        return await _offload(context, run_checks, _public_facts(context, nothing, no_leader))
    datacenters = await _or_unknown(survey(context, nothing))
    if isinstance(datacenters, Unknown) or datacenters[own].stopped_acls is None:
        raise denial
    hidden = Unknown(f"the token is not accepted here: {denial}")
    facts = replace(_unknown_facts(context, nothing, hidden), datacenters=datacenters)
    return await _offload(context, run_checks, facts)


def _unknown_facts(context: ServerContext, authorizer: Authorizer, hidden: Unknown) -> Facts:
    return Facts(
        now=context.runtime.clock.wall(),
        node=context.config.node_name,
        datacenter=context.config.datacenter,
        datacenters=hidden,
        no_leader="",
        agent=hidden,
        servers=hidden,
        members=hidden,
        instances=hidden,
        roots=hidden,
        intentions=hidden,
        entries=hidden,
        default_allow=False,
        agents=hidden,
        authorizer=authorizer,
        proxies=hidden,
        postdated_leaves={},
        history=hidden,
        traffic=hidden,
        quota=hidden,
        policies=hidden,
        kubernetes_rules=hidden,
        hosts=hidden,
        migration=hidden,
        format=hidden,
    )


async def _or_unknown[T](fact: Awaitable[T]) -> T | Unknown:
    try:
        return await fact
    except RegistryError as error:
        return Unknown(str(error))


async def _leader_error(context: ServerContext) -> str:
    """Why a read that needs the leader fails; empty if it does not. A slow leader gets its time."""
    clock, done = context.runtime.clock, asyncio.Event()
    read = asyncio.ensure_future(context.server.read(ReadNode(context.config.node_name)))
    read.add_done_callback(lambda _: done.set())
    try:
        while not await clock.wait(done, until=clock.now() + LEADER_WAIT):
            if not context.is_remote and not context.server.known_leader:
                return phrases.NO_LEADER
        read.result()
    except PermissionDenied:
        pass  # only a leader's confirmation precedes a denial
    except RegistryError as error:
        return str(error)
    finally:
        await cancel_and_wait(read)
    return ""


def _self_check(context: ServerContext, authorizer: Authorizer) -> Any:
    if not authorizer.allows("agent", context.config.node_name, "read"):
        return Unknown("the token lacks operator:read and agent:read")
    return _agent(context).self_check()


def _members(context: ServerContext, authorizer: Authorizer) -> list[Member]:
    releases = _agent(context).releases()
    return [
        Member(
            name=each.name,
            is_server=each.tags.get("role") == "consul",
            is_failed=each.status == FAILED,
            version=each.tags.get("build", "").partition(":")[0],
            release=releases.get(each.name, ""),
        )
        for each in _agent(context).members() or ()
        if each.status != LEFT and authorizer.allows("node", each.name, "read")
    ]
