"""The ``Hash`` field of ACL records, which clients compare to detect changes.

Source: observed on Consul; BLAKE2b-256 of the record's content, in base64.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Iterable, Iterator
from hashlib import blake2b

from lictor.registry.model.acl import ACLPolicy, ACLRole, ACLToken


def policy_hash(policy: ACLPolicy) -> str:
    """The hash of a policy."""
    return _hashed((policy.name, policy.description, policy.rules, *policy.datacenters))


def role_hash(role: ACLRole) -> str:
    """The hash of a role, excluding the names of its policies."""
    parts = [role.name, role.description, *(link.id for link in role.policies)]
    return _hashed((*parts, *_identities(role)))


def token_hash(token: ACLToken) -> str:
    """The hash of a token, excluding its accessor ID and secret."""
    parts = [token.description, token.type, token.rules, "local" if token.local else "global"]
    parts += [link.id for link in (*token.policies, *token.roles)]
    return _hashed((*parts, *_identities(token), token.name))


def _identities(holder: ACLToken | ACLRole) -> Iterator[str]:
    for service in holder.service_identities:
        yield from (service.service_name, *service.datacenters)
    for node in holder.node_identities:
        yield from (node.node_name, node.datacenter)
    for policy in holder.templated_policies:
        yield from (policy.template_name, policy.name, *policy.datacenters)


def _hashed(texts: Iterable[str]) -> str:
    digest = blake2b(digest_size=32)
    for text in texts:
        digest.update(text.encode("utf-8", "surrogateescape"))
    return b64encode(digest.digest()).decode()
