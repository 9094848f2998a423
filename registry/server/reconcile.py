"""Reconciles gossip members into the catalog: the commands that the leader writes."""

from __future__ import annotations

import msgspec

from lictor import phrases
from lictor.registry.model import failed_checks
from lictor.registry.model.commands.catalog import RegisterEntity
from lictor.registry.model.records import (
    CRITICAL,
    NO_DEFINITION,
    PASSING,
    SERF_HEALTH,
    HealthCheck,
    Node,
    NodeService,
    bare_service,
)
from lictor.registry.state.store import State

SERVER_SERVICE = "consul"
"""The service that every server is registered as. Clients find servers by this name."""

DENIED_OUTPUT = "The check fails, and its agent has no token that may write the details"

GRPC_PORTS = ("grpc_port", "grpc_tls_port")
"""A server's gossip tags for its gRPC ports; its service has them as metadata."""


class Member(msgspec.Struct, frozen=True, kw_only=True):
    """One agent, as gossip reports it."""

    node_id: str
    name: str
    address: str
    datacenter: str
    server_port: int = 0
    """The RPC port; 0 for a client agent."""
    version: str
    alive: bool = True
    read_replica: bool = False
    """Whether it is a non-voting server."""
    grpc_ports: dict[str, str] = {}
    """Those of ``GRPC_PORTS`` that are on."""


def registration(member: Member, state: State) -> RegisterEntity:
    """The command that registers ``member`` and its ``serfHealth`` check.

    A node that exists with the same ID is left to its own agent; see :func:`relocation`. A member
    without an ID has no agent to do that.
    """
    existing = state.nodes.rows.get(member.name.lower())
    known = (
        existing is None  # if it exists when this is applied, its agent was faster
        or existing.id == member.node_id != ""
        or (existing.id, existing.address) == (member.node_id, member.address)
    )
    return RegisterEntity(
        node=Node(
            id=member.node_id,
            name=member.name,
            address=member.address,
            datacenter=member.datacenter,
            tagged_addresses=existing.tagged_addresses if existing else None,
            meta=existing.meta if existing else None,
            locality=existing.locality if existing else None,
            create_index=0,
            modify_index=0,
        ),
        service=_server_service(member) if member.server_port and member.alive else None,
        checks=(_serf_health(member),),
        skip_node_update=known,
    )


def registrations(
    member: Member, state: State, *, is_undisputed: bool = False
) -> list[RegisterEntity]:
    """:func:`registration`, preceded by what frees the node name.

    A node with the same name and another ID holds the name while the catalog shows it alive. If it
    is known to be gone, it is marked as failed first; otherwise it would hold the name forever.
    ``is_undisputed`` says that it has had time to claim the name in gossip, and has not.
    """
    desired = registration(member, state)
    former = state.nodes.rows.get(member.name.lower())
    health = health_of(member.name, state)
    if former is None or health is None or health.status == CRITICAL or not member.alive:
        return [desired]
    if (
        former.id in {"", member.node_id}
        or not member.node_id
        or not (is_undisputed or _is_gone(former, member, state))
    ):
        return [desired]
    failed = _serf_health(msgspec.structs.replace(member, alive=False))
    return [RegisterEntity(former, None, (failed,), skip_node_update=True), desired]


def relocation(member: Member, state: State) -> RegisterEntity | None:
    """The command that gives the node of ``member`` its address, if it has another.

    Its agent may lack the token for that. The catalog may also be ahead of gossip, so first check
    that the member answers at this address.
    """
    node = state.nodes.rows.get(member.name.lower())
    if node is None or node.id != member.node_id or node.address == member.address:
        return None
    has_new_family = (":" in node.address) != (":" in member.address)
    tagged = node.tagged_addresses and {
        tag: member.address if address == node.address else address
        for tag, address in node.tagged_addresses.items()
        if not (has_new_family and address == node.address and tag.endswith(("_ipv4", "_ipv6")))
    }
    moved = msgspec.structs.replace(node, address=member.address, tagged_addresses=tagged)
    return RegisterEntity(moved, None, ())


def gossiped_failures(member: Member, tag: str, state: State) -> RegisterEntity | None:
    """The command that fails the checks which ``member`` names in ``tag``, if one is needed."""
    digests, node = failed_checks.decode(tag), state.nodes.rows.get(member.name.lower())
    if not digests or node is None or node.id != member.node_id:
        return None
    checks = tuple(
        msgspec.structs.replace(check, status=CRITICAL, output=DENIED_OUTPUT)
        for check in state.checks.by("node", member.name.lower())
        if check.status != CRITICAL
        and check.check_id != SERF_HEALTH
        and failed_checks.check_digest(check.check_id) in digests
    )
    return RegisterEntity(node, None, checks, skip_node_update=True) if checks else None


def not_seen(node: Node, health: HealthCheck) -> RegisterEntity | None:
    """The command that marks a passing ``health`` as a snapshot's, if one is needed."""
    if health.status != PASSING or health.output == phrases.SERF_AWAITED:
        return None
    marked = msgspec.structs.replace(health, output=phrases.SERF_AWAITED)
    return RegisterEntity(node, None, (marked,), skip_node_update=True)


def _is_gone(former: Node, member: Member, state: State) -> bool:
    """Whether ``member`` replaces ``former``, rather than merely sharing its name.

    It does if it has the same address (a restart without data), or if ``former`` is known only from
    a restored snapshot. Otherwise both may be alive, and gossip has seen just one.
    """
    return former.address == member.address or former.modify_index < state.restored_at


def _server_service(member: Member) -> NodeService:
    return msgspec.structs.replace(
        bare_service(SERVER_SERVICE, SERVER_SERVICE),
        meta={
            **member.grpc_ports,
            "non_voter": str(member.read_replica).lower(),
            "raft_version": "3",
            "serf_protocol_current": "2",
            "serf_protocol_max": "5",
            "serf_protocol_min": "1",
            "version": member.version,
        },
        port=member.server_port,
    )


def _serf_health(member: Member) -> HealthCheck:
    return HealthCheck(
        node=member.name,
        check_id=SERF_HEALTH,
        name=phrases.SERF_CHECK,
        status=PASSING if member.alive else CRITICAL,
        notes="",
        output=phrases.SERF_ALIVE if member.alive else phrases.SERF_FAILED,
        service_id="",
        service_name="",
        service_tags=None,
        type="",
        definition=NO_DEFINITION,
        create_index=0,
        modify_index=0,
    )


def health_of(name: str, state: State) -> HealthCheck | None:
    """A node's ``serfHealth`` check; ``None`` for an external node."""
    return state.checks.rows.get((name.lower(), SERF_HEALTH))


def is_registered(member: Member, state: State) -> bool:
    """Whether the catalog already has what :func:`registration` would write."""
    desired = registration(member, state)
    if not desired.skip_node_update:
        return False
    name = member.name.lower()
    if desired.service is not None:
        row = state.services.rows.get((name, desired.service.id))
        if row is None or _unstamped(row.service) != desired.service:
            return False
    check = health_of(member.name, state)
    return check is not None and _unstamped(check) == desired.checks[0]


def _unstamped[RecordT: (NodeService, HealthCheck)](record: RecordT) -> RecordT:
    return msgspec.structs.replace(record, create_index=0, modify_index=0)
