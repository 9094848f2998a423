"""Hands the CA and the hosts of ``lictor init`` to the cluster, which manages them from then on.

Invariants
    I1  A first adoption records the key of every server, since the leader cuts off any other.
    I2  Only a verified server gets a token or the CA's key. Other hosts get a TLS handshake.
"""

from __future__ import annotations

import ssl
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from lictor.client.core.response import Response
from lictor.client.errors import NotFound, Refused, Unreachable
from lictor.client.http.blocking import HTTPClient
from lictor.client.http.endpoint import endpoint_from
from lictor.client.http.settings import ConnectionSettings
from lictor.error_codes import ErrorCode
from lictor.process.errors import Failure
from lictor.registry.hosts import agent_ca
from lictor.registry.model.host_api import AdoptedHost, Adoption, AdoptionResult, AgentCA, HostInfo
from lictor.registry.model.hosts import host_key

from .access import ALIVE, FAILED, MAX_PARALLEL, REQUEST_TIMEOUT, Member, TokenInfo
from .candidates import Candidate, OwnPKI, Unidentified, candidate_of, former_hosts, is_from_init
from .directory import Directory
from .inventory import DOMAIN, HostSpec, Inventory
from .plan import CA, CA_KEY
from .standing import Records

HOSTS: Final = "/v1/lictor/hosts"
HANDSHAKE_TIMEOUT: Final = 5.0


class CannotAdopt(Failure):
    """The cluster stays as it is, for the reasons in ``details``."""

    def __init__(self, *reasons: str) -> None:
        super().__init__("Error: the cluster cannot be adopted", *(f"  {it}" for it in reasons))


class Proposal(NamedTuple):
    """What to adopt. ``root_key`` is empty if it was lost."""

    root: str
    root_key: str
    hosts: Sequence[Candidate]
    former: Sequence[AdoptedHost] = ()


class Outcome(NamedTuple):
    """The names of the new records, and why each other host without a record got none."""

    adopted: list[str]
    skipped: dict[str, str]


class _TLSFiles(msgspec.Struct, frozen=True):
    by_interface: dict[str, dict[str, str]] = msgspec.field(name="TLS")


class _Self(msgspec.Struct, frozen=True, rename="pascal"):
    debug_config: _TLSFiles


def proposal_of(directory: Directory, inventory: Inventory) -> Proposal:
    """All that ``directory`` has. Raises OSError."""
    root, key = ((directory.read(it) or b"").decode(errors="replace") for it in (CA, CA_KEY))
    hosts = [candidate_of(inventory, host, directory.read) for host in inventory.hosts]
    return Proposal(root, key, hosts, list(former_hosts(inventory, directory.read)))


def read_records(server: HTTPClient, root: str) -> Records | None:
    """``None`` if the cluster does not manage its hosts. Raises AgentError."""
    if (response := _get_if_known(server, f"{HOSTS}/ca")) is None:
        return None
    return Records(response.decode(AgentCA), listed_hosts(server), agent_ca.inspect(root).key_id)


def listed_hosts(server: HTTPClient) -> list[HostInfo]:
    """In an unmanaged cluster, those of a restored snapshot. Raises AgentError."""
    response = _get_if_known(server, HOSTS)
    return [] if response is None else response.decode(list[HostInfo])


def _get_if_known(server: HTTPClient, path: str) -> Response | None:
    try:
        return server.get(path, timeout=REQUEST_TIMEOUT)
    except NotFound:
        return None
    except Refused as error:
        if error.code is ErrorCode.UPGRADE_INCOMPLETE:
            return None
        raise


def submit(server: HTTPClient, adoption: Adoption) -> tuple[str, ...]:
    """Record the hosts; return the names that the cluster refuses. Raises AgentError."""
    return server.put(f"{HOSTS}/adopt", body=adoption).decode(AdoptionResult).refused


def identify(root: str, host: Candidate) -> AdoptedHost:
    """``host`` with the key that its agent uses, or if that is down, with the key of its folder.

    Raises:
        Unidentified: there is no such certificate under ``root``.
    """
    try:
        return host.proven_by(_served_certificate(host.spec), root)
    except OSError as error:
        if not host.certificate:
            raise Unidentified(f"its key is unknown while its agent is down: {error}") from error
    return host.proven_by(host.certificate, root)


def adopt(server: HTTPClient, proposal: Proposal) -> Outcome:
    """Adopt the hosts that have no record yet, through a server of the primary.

    Raises:
        CannotAdopt: nothing was changed.
        AgentError: a request failed.
    """
    records = read_records(server, proposal.root)
    if records is not None and records.is_rotated:
        raise CannotAdopt("It has rotated this CA away. Add hosts with `lictor host invite`.")
    if records is None and not is_from_init(proposal.root):
        raise CannotAdopt("The CA file has a CA of your own PKI, which stays in your hands.")
    tokens = {each.accessor for each in server.get("/v1/acl/tokens").decode(list[TokenInfo])}
    new = [each for each in proposal.hosts if records is None or not records.named(each.spec)]
    restored = listed_hosts(server) if records is None else []
    rebuilt = _present_servers(server) if restored else set()  # the snapshot may lack their tokens
    live = [
        each
        for each in new
        if not tokens.isdisjoint(_own_accessors(each))
        or host_key(each.spec.datacenter, each.spec.name) in rebuilt
    ]
    skipped = {it.spec.name: "its tokens were deleted, or never created" for it in new}
    with ThreadPoolExecutor(MAX_PARALLEL) as pool:
        results = list(pool.map(partial(_identified, proposal.root), live))
    hosts, obstacles = [], []
    for each, result in zip(live, results, strict=True):
        name = each.spec.name
        if isinstance(result, AdoptedHost):
            hosts.append(result)
            skipped.pop(name, None)
            continue
        skipped[name] = str(result)
        if isinstance(result, OwnPKI):
            obstacles.append(f"{name}: {result}, and a cluster with its own PKI stays as it is")
        elif each.spec.is_server:
            obstacles.append(f"{name}: {result}")
    if records is None and (found := obstacles or list(_lockouts(server, live, hosts, restored))):
        raise CannotAdopt(*found)
    keys = {host.key_id for host in hosts}
    adoption = Adoption(
        root_certificate=agent_ca.split(proposal.root)[0],
        root_key=proposal.root_key,
        hosts=tuple(hosts),
        removed=tuple(it for it in proposal.former if records is None and it.key_id not in keys),
    )
    try:
        refused = submit(server, adoption)
    except Refused as error:
        if error.status in {400, 409} or error.code is ErrorCode.UPGRADE_INCOMPLETE:
            raise CannotAdopt(error.body) from error
        raise
    skipped |= dict.fromkeys(refused, "its key was removed, or is another host's")
    return Outcome([host.name for host in hosts if host.name not in skipped], skipped)


def _own_accessors(host: Candidate) -> list[str]:
    return [accessor for kind, accessor in host.tokens.items() if kind != "replication"]


def _identified(root: str, host: Candidate) -> AdoptedHost | Unidentified:
    try:
        return identify(root, host)
    except Unidentified as error:
        return error


def _served_certificate(host: HostSpec) -> bytes:
    """The caller verifies it, also if it has expired. Nothing is sent (I2). Raises OSError."""
    endpoint = endpoint_from(ConnectionSettings(address=host.url, verify=False))
    with endpoint.dial(HANDSHAKE_TIMEOUT) as connection:
        assert isinstance(connection, ssl.SSLSocket)
        return connection.getpeercert(binary_form=True) or b""


def _lockouts(
    server: HTTPClient,
    candidates: Sequence[Candidate],
    hosts: Sequence[AdoptedHost],
    restored: Sequence[HostInfo],
) -> Iterator[str]:
    """Why some server would be cut off (I1)."""
    holders = Counter(host.key_id for host in hosts)
    for host in hosts:
        if holders[host.key_id] > 1:
            yield f"{host.name}: it shares its key with another host"
    specs = (each.spec for each in candidates if each.spec.is_server)
    known = {host_key(spec.datacenter, spec.name): spec for spec in specs}
    recorded = {host_key(each.datacenter, each.name) for each in restored if each.server}
    for datacenter, name in sorted(_present_servers(server)):
        if spec := known.get((datacenter, name)):
            if obstacle := _obstacle_at(server, spec):
                yield f"{name}: {obstacle}"
        elif (datacenter, name) not in recorded:
            yield (
                f"{name}: this server of {datacenter} has no tokens from `lictor init`, and would "
                "be locked out; run `init -finish`, or let it leave"
            )


def _present_servers(server: HTTPClient) -> set[tuple[str, str]]:
    """The servers of all datacenters that have not left. Raises CannotAdopt if any is hidden."""
    statuses, is_filtered = {}, False
    for query in ({"wan": "1"}, None):  # the LAN pool is the first to know that one has left
        response = server.get("/v1/agent/members", query)
        is_filtered |= response.headers.get("x-consul-results-filtered-by-acls") == "true"
        for member in response.decode(list[Member]) if response.value() else ():
            if member.tags.get("role") == "consul":
                datacenter = member.tags.get("dc", "")
                name = member.name.removesuffix(f".{datacenter}") if query else member.name
                statuses[host_key(datacenter, name)] = member.status
    if is_filtered or not statuses:
        raise CannotAdopt("The token does not see every server. Use a management token.")
    return {key for key, status in statuses.items() if status in {ALIVE, FAILED}}


def _obstacle_at(server: HTTPClient, spec: HostSpec) -> str:
    name = f"server.{spec.datacenter}.{DOMAIN}"
    other = HTTPClient(replace(server.settings, address=spec.url, server_name=name, verify=True))
    try:
        response = other.get("/v1/agent/self", timeout=REQUEST_TIMEOUT)
    except Unreachable:  # it is down, and its folder has given its key
        return ""
    files = response.decode(_Self).debug_config.by_interface
    if files.get("InternalRPC") != files.get("HTTPS"):
        return "it has other TLS files for RPC than for HTTPS, as with its own PKI"
    return ""
