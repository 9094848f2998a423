"""Finds the hosts of a cluster whose directory is lost, by the tokens that ``-finish`` made."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import msgspec

from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure
from lictor.process.terminal import echo

from . import grants
from .access import TokenInfo, is_primary_server
from .adoption import CannotAdopt, Proposal
from .candidates import Candidate
from .inventory import HostSpec


class _Node(msgspec.Struct, frozen=True, rename="pascal"):
    node: str
    address: str


def discover(server: HTTPClient) -> Proposal:
    """The CA that ``server`` is verified with, and the hosts in the catalogs.

    Raises:
        Failure: it is another agent, or the cluster is not from ``lictor init``.
        AgentError, OSError: a request failed, or the CA file cannot be read.
    """
    if not server.settings.ca_file:
        raise Failure("Error: without a directory, give the tls/ca.pem of any host with -ca-file")
    if not is_primary_server(server):
        raise Failure("Error: -http-addr must name a server of the primary datacenter")
    root = Path(server.settings.ca_file).read_text(encoding="utf-8", errors="replace")
    tokens = server.get("/v1/acl/tokens").decode(list[TokenInfo])
    # A clone has the description of the token that it replaces, and is the later one.
    latest = {it.description: it for it in sorted(tokens, key=lambda it: it.create_time)}
    names: dict[str, list[str]] = {}
    for token in latest.values():
        for node in token.node_identities or ():
            if token.description == grants.description("agent", node.node_name):
                names.setdefault(node.datacenter, []).append(node.node_name)
    if not names:
        raise CannotAdopt("It has no tokens from `lictor init`, so it keeps its own PKI.")
    hosts = [it for each in names for it in _candidates(server, each, names[each], latest)]
    return Proposal(root, "", hosts)


def _candidates(
    server: HTTPClient, datacenter: str, names: Sequence[str], tokens: Mapping[str, TokenInfo]
) -> Iterator[Candidate]:
    def addresses(path: str) -> dict[str, str]:
        nodes = server.get(path, {"dc": datacenter}).decode(list[_Node])
        return {each.node: each.address for each in nodes}

    nodes, servers = addresses("/v1/catalog/nodes"), addresses("/v1/catalog/service/consul")
    for name in names:
        if name not in nodes:
            echo(f"Warning: skipped {name}: it is not in the catalog of {datacenter}", err=True)
            continue
        owners = {"agent": name, "dns": name}
        if name in servers:
            owners["replication"] = datacenter
        accessors = {
            kind: token.accessor
            for kind, owner in owners.items()
            if (token := tokens.get(grants.description(kind, owner)))
        }
        yield Candidate(HostSpec(name, nodes[name], datacenter, name in servers), accessors)
