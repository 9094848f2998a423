"""The tokens of hosts, which are created, replaced and deleted with the hosts' records."""

from __future__ import annotations

from collections.abc import Iterable
from uuid import UUID, uuid5

from msgspec.structs import replace

from lictor.registry.model.acl import (
    ANONYMOUS_ID,
    MANAGEMENT_ID,
    ACLPolicy,
    ACLToken,
    Link,
    NodeIdentity,
    ServiceIdentity,
    TemplatedPolicy,
)
from lictor.registry.model.commands.acl import SetToken
from lictor.registry.model.hosts import REPLICATION_POLICY, REPLICATION_RULES, Host, NewToken
from lictor.registry.state.commands.acl.tokens import set_token
from lictor.registry.state.store import Transaction


def create(tx: Transaction, host: Host, new: NewToken) -> str:
    """Create a global token with the least permissions of its kind; return its accessor ID."""
    token = ACLToken(
        accessor_id=new.accessor,
        secret_id=new.secret,
        description=f"Host {host.name} of {host.datacenter}: {new.key}",
        local=False,
        create_index=0,
        modify_index=0,
    )
    if new.kind == "agent":
        node = NodeIdentity(node_name=host.name, datacenter=host.datacenter)
        token = replace(token, node_identities=(node,))
    elif new.kind == "service":
        token = replace(token, service_identities=(ServiceIdentity(service_name=new.service),))
    elif new.kind == "dns":
        token = replace(token, templated_policies=(TemplatedPolicy(template_name="builtin/dns"),))
    else:
        token = replace(token, policies=(Link(id=_replication_policy(tx, new).id),))
    return set_token(tx, SetToken(token, exists=False))


def _replication_policy(tx: Transaction, new: NewToken) -> ACLPolicy:
    for existing in tx.state.policies.by("name", REPLICATION_POLICY):
        return existing
    policy = ACLPolicy(
        id=str(uuid5(UUID(int=0), new.accessor)),
        name=REPLICATION_POLICY,
        description="",
        rules=REPLICATION_RULES,
        create_index=0,
        modify_index=0,
    )
    return tx.put(tx.state.policies, policy)


def create_successor(tx: Transaction, old: ACLToken, new: NewToken) -> str:
    """Create a token with the permissions and the expiry of ``old``; return its accessor ID."""
    token = replace(old, accessor_id=new.accessor, secret_id=new.secret, created_at=tx.time)
    return tx.put(tx.state.tokens, token).accessor_id


def delete_unused(tx: Transaction, accessors: Iterable[str]) -> None:
    """Delete those of the tokens that no host has. Adopted hosts may share one.

    A management token stays, since it may be the operator's only one.
    """
    for accessor in accessors:
        token = tx.state.tokens.rows.get(accessor)
        if token is None or accessor == ANONYMOUS_ID or tx.state.hosts.count("token", accessor):
            continue
        if all(link.id != MANAGEMENT_ID for link in token.policies):
            tx.delete(tx.state.tokens, accessor)
