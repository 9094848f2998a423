"""Validates the request to adopt hosts, and makes its command. It loads OpenSSL."""

from __future__ import annotations

import re
from typing import Final, get_args

from lictor.connect.records import recast
from lictor.registry.errors import InvalidRequest
from lictor.registry.model.commands.hosts import AdoptHosts
from lictor.registry.model.host_api import AdoptedHost, Adoption
from lictor.registry.model.hosts import (
    AgentRoot,
    Host,
    HostSecrets,
    HostTrust,
    RemovedKey,
    TokenKind,
    name_problem,
)
from lictor.registry.model.records import UUID_TEXT

from . import agent_ca
from .certificate_names import name_constraints
from .certificates import CannotIssue
from .invitation_rules import DATACENTER

MAX_ADDRESSES: Final = 64
_KEY_ID: Final = re.compile(r"[0-9a-f]{64}")
_ADDRESS: Final = re.compile(r"[\w.:*-]{1,253}", re.ASCII)


def adoption_command(wanted: Adoption, *, now: float, domain: str) -> AdoptHosts:
    """The command for ``wanted``. Raises InvalidRequest.

    Without the root's key it adds a second root, to which the next rotation changes.
    """
    for field, hosts in (("Hosts", wanted.hosts), ("Removed", wanted.removed)):
        for number, host in enumerate(hosts):
            if problem := _problem(host):
                raise InvalidRequest(f"{field}[{number}]: {problem}")
    root, adopted = _root(wanted), tuple(recast(each, Host) for each in wanted.hosts)
    roots, keys = [root], {root.key_id: wanted.root_key}
    if not wanted.root_key:
        successor, key = agent_ca.make_root(now=now, constraints=name_constraints(domain, adopted))
        roots, keys = [root, successor], {successor.key_id: key}
    return AdoptHosts(
        HostTrust(generation=1, roots=tuple(roots), signing_key_id=root.key_id),
        HostSecrets(root_keys=keys),
        hosts=adopted,
        removed=tuple(
            recast(each, RemovedKey, removed_at=int(now), accessors=tuple(each.tokens.values()))
            for each in wanted.removed
        ),
    )


def _root(wanted: Adoption) -> AgentRoot:
    try:
        [certificate] = agent_ca.split(wanted.root_certificate)
        root = agent_ca.root_of(certificate)
    except ValueError as error:
        raise InvalidRequest("RootCertificate must be one certificate as PEM") from error
    if not agent_ca.chains_to(certificate, [agent_ca.inspect(certificate).public_key]):
        raise InvalidRequest("RootCertificate must be self-signed, with SHA-256")
    if wanted.root_key:
        try:
            agent_ca.cross_sign(root, root, wanted.root_key)
        except (CannotIssue, ValueError) as error:
            raise InvalidRequest(f"RootKey cannot sign for RootCertificate: {error}") from error
    return root


def _problem(host: AdoptedHost) -> str:
    if not DATACENTER.fullmatch(host.datacenter):
        return "Datacenter must have up to 63 of a-z, 0-9, '-' and '_'"
    if not _KEY_ID.fullmatch(host.key_id):
        return "KeyID must be a SHA-256 in lower-case hex"
    for kind, accessor in host.tokens.items():
        if kind not in get_args(TokenKind) or not UUID_TEXT.fullmatch(accessor):
            return "Tokens must have accessor IDs under the names agent, dns and replication"
    if len(host.addresses) > MAX_ADDRESSES or not all(map(_ADDRESS.fullmatch, host.addresses)):
        return f"Addresses must be at most {MAX_ADDRESSES} host names or IP addresses"
    return name_problem(host.name)
