"""Reads of hosts, invitations and the agent CA. None returns a secret."""

from __future__ import annotations

from operator import attrgetter

from lictor import phrases
from lictor.connect.records import recast
from lictor.registry.limits.budget import metered
from lictor.registry.model.acl import MANAGEMENT_ID
from lictor.registry.model.host_api import AgentCA, HostInfo, InvitationInfo, Presence
from lictor.registry.model.hosts import Host, HostStatus, HostTrust
from lictor.registry.model.questions.cluster import ListHosts, ListInvitations, ReadAgentCA
from lictor.registry.model.records import PASSING, SERF_HEALTH
from lictor.registry.queries.acl_filter import requires
from lictor.registry.queries.declarations import query
from lictor.registry.state.store import ONLY
from lictor.registry.state.view import View


@query(acl=requires("operator"))
def list_hosts(view: View, question: ListHosts) -> list[HostInfo]:
    """See :class:`ListHosts`."""
    view.watch(view.state.host_statuses)
    hosts = sorted(view.all(view.state.hosts), key=attrgetter("key"))
    return [_info(view, host, question.datacenter) for host in metered(hosts)]


def _info(view: View, host: Host, datacenter: str) -> HostInfo:
    name = host.name.lower()
    status = HostStatus(name=name)
    presence: Presence = "unknown"
    if host.datacenter == datacenter:
        status = view.state.host_statuses.rows.get(name, status)
        check = view.get(view.state.checks, (name, SERF_HEALTH))
        if check is None or check.output == phrases.SERF_AWAITED:
            presence = "absent"
        else:
            presence = "alive" if check.status == PASSING else "failed"
    return recast(
        host,
        HostInfo,
        status=presence,
        generation=status.generation,
        certificate_expires_at=status.certificate_expires_at,
        absent_for=status.absent_for,
    )


@query(acl=requires("operator"))
def read_agent_ca(view: View, _: ReadAgentCA) -> AgentCA | None:
    """See :class:`ReadAgentCA`."""
    state = view.state
    trust, secrets = view.get(state.host_trust, ONLY), view.get(state.host_secrets, ONLY)
    if trust is None or secrets is None:
        return None
    removed = sorted(view.all(state.removed_keys), key=attrgetter("removed_at", "key_id"))
    can_sign = trust.signing_key_id in secrets.root_keys
    exposed = _exposed_secrets(view, trust)
    return recast(
        trust,
        AgentCA,
        can_sign=can_sign,
        rotating=trust.rotation.secret if trust.rotation else "",
        removed_keys=tuple(removed),
        exposed_secrets=exposed,
        exposed_by=trust.exposure.server if exposed and trust.exposure else "",
    )


def _exposed_secrets(view: View, trust: HostTrust) -> tuple[str, ...]:
    """In the order in which to rotate them."""
    if (exposure := trust.exposure) is None:
        return ()
    managers = view.by(view.state.tokens, "policy", MANAGEMENT_ID)
    is_valid = {
        "management-token": any(each.created_at <= exposure.removed_at_ns for each in managers),
        "gossip-key": exposure.gossip_key,
        "agent-ca": any(root.key_id in exposure.agent_roots for root in trust.roots),
        "mesh-root": any(root.id in exposure.mesh_roots for root in view.all(view.state.ca_roots)),
    }
    return tuple(name for name in is_valid if is_valid[name])


@query(acl=requires("acl"))
def list_invitations(view: View, _: ListInvitations) -> list[InvitationInfo]:
    """See :class:`ListInvitations`."""
    hosts = view.state.hosts
    view.watch(hosts)
    return [
        recast(each, InvitationInfo, hosts=hosts.count("invitation", each.id))
        for each in metered(sorted(view.all(view.state.invitations), key=attrgetter("id")))
    ]
