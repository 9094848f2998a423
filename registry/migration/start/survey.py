"""Asks Consul what the preflight needs to know of its servers."""

from __future__ import annotations

from contextlib import closing
from dataclasses import dataclass, field
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec
from msgspec.structs import replace

from lictor.client.http.messages import OK
from lictor.error_codes import HEADER
from lictor.registry.errors import InvalidRequest, Refused
from lictor.registry.migration.consul import ConsulClient, ConsulRefused, ConsulUnreachable
from lictor.registry.migration.hosts import consul_hosts
from lictor.registry.model.migration.api import MigratingHost
from lictor.registry.model.migration.record import ConsulAccess
from lictor.runtime.interfaces import Runtime

MAX_ADDRESSES: Final = 16
MAX_TEXT: Final = 256
TIMEOUT: Final = 15.0


class AgentSummary(msgspec.Struct, rename="pascal"):
    """``Config`` of ``/v1/agent/self``."""

    datacenter: str
    node_name: str
    node_id: str = msgspec.field(name="NodeID")
    server: bool
    version: str


class ConsulAgent(msgspec.Struct, rename="pascal"):
    """``/v1/agent/self``."""

    config: AgentSummary
    debug_config: dict[str, Any]
    stats: dict[str, dict[str, str]] = msgspec.field(default_factory=dict)

    def setting(self, name: str) -> Any:
        """A setting, or ``None``. Later releases have moved those of ACLs into an object."""
        nested = self.debug_config.get("ACLResolverSettings") or {}
        return nested.get(name, self.debug_config.get(name))


class _Named(msgspec.Struct):
    id: str = msgspec.field(name="ID")


class _Raft(msgspec.Struct, rename="pascal"):
    servers: list[_Named]


class _Keyring(msgspec.Struct, rename="pascal"):
    keys: dict[str, int]


class OwnToken(msgspec.Struct, rename="pascal"):
    """``/v1/acl/token/self``."""

    policies: list[_Named] | None = None
    roles: list[_Named] | None = None
    expiration_time: str | None = None


@dataclass(frozen=True, slots=True)
class Survey:
    """What Consul says of itself."""

    agents: dict[str, ConsulAgent]
    """By address."""
    raft_ids: frozenset[str]
    """The node IDs of the servers, according to the first address."""
    datacenters: tuple[str, ...]
    token: OwnToken | None
    """``None`` without ACLs."""
    hosts: tuple[MigratingHost, ...]
    gossip_keys: frozenset[str] | None = field(repr=False)
    """In base64; ``None`` if it has some, but could not list them."""


def normalized(access: ConsulAccess) -> ConsulAccess:
    """``access`` with each address as a URL, once. Raises ``InvalidRequest``."""
    if not 0 < len(access.addresses) <= MAX_ADDRESSES:
        raise InvalidRequest(f"give 1 to {MAX_ADDRESSES} addresses of Consul's servers")
    for what, text in (("token", access.token), ("server name", access.server_name)):
        if not _is_word(text):
            raise InvalidRequest(f"Consul's {what} must be one word of printable ASCII")
    if access.server_name and not _is_host(access.server_name):
        raise InvalidRequest("Consul's server name is not a host name")
    scheme = "https" if access.ca_pem or access.cert_pem or access.server_name else "http"
    urls = (_url(each if "://" in each else f"{scheme}://{each}") for each in access.addresses)
    return replace(access, addresses=tuple(dict.fromkeys(urls)))


def _is_word(text: str) -> bool:
    return len(text) <= MAX_TEXT and all("!" <= char <= "~" for char in text)


def _is_host(name: str) -> bool:
    return all(0 < len(label) < 64 for label in name.removesuffix(".").split("."))


def _url(address: str) -> str:
    # the address is not shown, because it may hold a password
    malformed = InvalidRequest("an address of Consul is not http://HOST:PORT or https://HOST:PORT")
    try:
        parts = urlsplit(address)
        has_host = _is_host(parts.hostname or "") and parts.port != 0
    except ValueError:
        raise malformed from None
    has_more = "@" in parts.netloc or parts.path.strip("/") or parts.query or parts.fragment
    if parts.scheme not in {"http", "https"} or not has_host or has_more or not _is_word(address):
        raise malformed
    return f"{parts.scheme}://{parts.netloc}"


async def survey(runtime: Runtime, access: ConsulAccess, *, known: tuple[str, ...] = ()) -> Survey:
    """Ask every address. One that is ``known`` from an earlier survey may be down.

    Raises:
        Refused, ConsulUnreachable: an address is not Consul's, or does not accept the token.
    """
    agents: dict[str, ConsulAgent] = {}
    for url in access.addresses:
        with closing(ConsulClient(runtime, replace(access, addresses=(url,)))) as consul:
            try:
                agents[url] = await _read_agent(consul, url)
            except ConsulUnreachable:
                if url not in known or (not agents and url == access.addresses[-1]):
                    raise
    url, first = next(iter(agents.items()))
    with closing(ConsulClient(runtime, replace(access, addresses=(url,)))) as consul:
        raft = await consul.read_json("/v1/operator/raft/configuration", _Raft)
        token = None
        if first.setting("ACLsEnabled"):
            token = await consul.read_json("/v1/acl/token/self", OwnToken)
        return Survey(
            agents=agents,
            raft_ids=frozenset(server.id for server in raft.servers),
            datacenters=await consul.read_json("/v1/catalog/datacenters", tuple[str, ...]),
            token=token,
            hosts=await consul_hosts(consul),
            gossip_keys=await _read_gossip_keys(consul, first),
        )


async def _read_agent(consul: ConsulClient, url: str) -> ConsulAgent:
    ours = await consul.request("GET", "/v1/lictor/version", token="", timeout=TIMEOUT)
    is_json = ours.headers.get("content-type", "").startswith("application/json")
    if (ours.status == OK and is_json) or HEADER.lower() in ours.headers:
        raise Refused(f"{url} is an agent of Lictor, not of Consul")
    try:
        return await consul.read_json("/v1/agent/self", ConsulAgent)
    except ConsulRefused as error:
        raise error.reworded(f"{url}: {error}") from error


async def _read_gossip_keys(consul: ConsulClient, agent: ConsulAgent) -> frozenset[str] | None:
    if agent.stats.get("serf_lan", {}).get("encrypted") != "true":
        return frozenset()
    try:
        rings = await consul.read_json("/v1/operator/keyring?local-only=true", list[_Keyring])
    except ConsulRefused, ConsulUnreachable:  # one silent member fails the whole list
        return None
    return frozenset(key for ring in rings for key in ring.keys)
