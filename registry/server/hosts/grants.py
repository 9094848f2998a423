"""Builds a recorded host's credentials from the state. Sans-IO."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from lictor.registry.config import Listen
from lictor.registry.hosts import agent_ca, renewal
from lictor.registry.hosts.certificate_names import certificate_names
from lictor.registry.hosts.identity import HostIdentity, key_id
from lictor.registry.hosts.messages import CredentialRequest, Grant, Placement
from lictor.registry.membership.events import Member
from lictor.registry.model.hosts import Host
from lictor.registry.model.rotation import gossip_keys, is_keyring_sealed
from lictor.registry.model.server_tags import server_info
from lictor.registry.state.commands.hosts.lookup import host_named, require_managed
from lictor.registry.state.store import ONLY, State


def grant(
    state: State,
    host: Host,
    request: CredentialRequest,
    *,
    placement: Placement,
    source: str,
    members: Mapping[str, str],
    live_keys: Sequence[bytes],
    own_generation: int,
    now: float,
) -> Grant:
    """The answer to ``request``. The record of ``host`` decides its name and its role.

    ``source`` and ``members`` are those of :func:`certificate_names`; ``live_keys`` and
    ``own_generation`` those of :func:`gossip_keys`.
    """
    trust, secrets = require_managed(state), state.host_secrets.rows[ONLY]
    roots = {
        root.key_id: renewal.usable_root(root, secrets.root_keys.get(root.key_id, ""), now)
        for root in trust.roots
    }
    public_key, certificate = request.next_key or request.public_key, ""
    if root_key := secrets.root_keys.get(trust.signing_key_id, ""):
        domain = agent_ca.certificate_domain(trust.roots, placement.domain)
        names, addresses = certificate_names(
            host, request.addresses, source=source, members=members, domain=domain
        )
        certificate = agent_ca.issue(
            roots[trust.signing_key_id],
            root_key,
            public_key,
            HostIdentity(host.datacenter, host.name, host.server),
            now=now,
            ttl=trust.certificate_ttl,
            domain=domain,
            names=names,
            addresses=addresses,
        )
    is_new_key = (request.application or request.next_key) and key_id(public_key) == host.key_id
    former = filter(None, map(state.tokens.rows.get, host.former_tokens if is_new_key else ()))
    return Grant(
        placement=placement,
        generation=trust.generation,
        issued_at=now,
        roots=tuple(roots.values()),
        signing_key_id=trust.signing_key_id,
        cross_signed=trust.cross_signed,
        certificate=certificate,
        root_key=root_key if host.server else "",
        removed_keys=tuple(sorted(each.key_id for each in state.removed_keys.rows.values())),
        gossip_keys=gossip_keys(trust, secrets, live_keys, own_generation),
        is_keyring_sealed=is_keyring_sealed(trust),
        tokens=secrets_of(state, host) if is_new_key else {},
        replaced_tokens=tuple(token.secret_id for token in former),
        bootstrap_expect=_bootstrap_expect(state, host) if request.application else 0,
        enrolled_at=host.enrolled_at,
    )


def secrets_of(state: State, host: Host) -> dict[str, str]:
    """The tokens of ``host`` that still exist, by kind."""
    found = {kind: state.tokens.rows.get(accessor) for kind, accessor in host.tokens.items()}
    return {kind: token.secret_id for kind, token in found.items() if token is not None}


def placement(
    state: State, host: Host, own: Placement, *, lan: Sequence[Member], wan: Sequence[Member]
) -> Placement:
    """That of ``host``, as told by a server with the placement ``own`` and these live members."""
    servers, join = _addresses(state, lan, host.datacenter, suffix="")
    if host.datacenter != own.datacenter:  # the first servers of a datacenter find each other so
        peers = state.hosts.by("server", host.datacenter.lower())
        join = tuple(sorted(at for peer in peers if peer != host for at in peer.addresses[:1]))
    found = replace(
        own,
        name=host.name,
        datacenter=host.datacenter,
        server=host.server,
        servers=servers,
        join=join,
    )
    if host.server and host.datacenter != (primary := own.primary_datacenter):
        servers, join = _addresses(state, wan, primary, suffix=f".{primary}")
        return replace(found, primary_servers=servers, join_wan=join)
    return found


def _addresses(
    state: State, members: Sequence[Member], datacenter: str, *, suffix: str
) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """The server ports and the gossip ports of the recorded servers of ``datacenter``."""
    ports, gossip = [], []
    for member in members:
        info = server_info(member.name, member.address, member.tags)
        if info is None or info.is_outdated or info.datacenter != datacenter:
            continue
        host = host_named(state, datacenter, member.name.removesuffix(suffix))
        if host is not None and host.server:
            ports.append(info.rpc_address)
            gossip.append(Listen(member.address, member.port).text)
    return tuple(sorted(ports)), tuple(sorted(gossip))


def _bootstrap_expect(state: State, host: Host) -> int:
    """That of its invitation, unless enough servers came before: they must not found another."""
    invitation = state.invitations.rows.get(host.invitation_id)
    expected = invitation.bootstrap_expect if invitation is not None and host.server else 0
    peers = state.hosts.by("server", host.datacenter.lower())
    earlier = sum(peer.create_index < host.create_index for peer in peers)
    return expected if earlier < expected else 0
