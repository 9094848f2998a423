"""What users have written to a cluster, as opposed to what a rebuilt cluster has anyway. Pure.

A rebuilt cluster has what its configuration, ``lictor init``, ``lictor install`` and the Helm chart
create. It also has what comes back after a restore by itself: the registrations of agents and
syncs, locks, the tokens of logins, and whatever a secondary datacenter replicates.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from lictor.connect.discovery.config_entries import INTENTIONS, KIND_OF
from lictor.registry.compat.url import quoted
from lictor.registry.model import sync_status
from lictor.registry.model.acl import (
    CHART_DESCRIPTION,
    MANAGEMENT_ID,
    METRICS_POLICY,
    READ_ONLY_ID,
    ACLPolicy,
    ACLToken,
)
from lictor.registry.model.hosts import REPLICATION_POLICY
from lictor.registry.model.records import LOCK_FLAGS, SEMAPHORE_FLAGS, ServiceIntentions
from lictor.registry.state.commands.migration.restore import external_nodes
from lictor.registry.state.commands.seeds import is_used
from lictor.registry.state.consul_owned import consul_owns
from lictor.registry.state.store import State

_AGENT_TEMPLATES: Final = frozenset({"builtin/node", "builtin/dns"})


def user_data(state: State) -> list[str]:
    """One example of each kind of record that users wrote, such as ``key "orders"``."""
    kinds = {
        "key": _keys(state),
        "config entry": _config_entries(state),
        "prepared query": (query.name for query in state.queries.rows.values()),
        "external node": _external_nodes(state),
        "ACL policy": _policies(state),
        "ACL role": (role.name for role in state.roles.rows.values() if _owns_acls(state)),
        "ACL token": _tokens(state),
        "auth method": _auth_methods(state),
    }
    if consul_owns(state):  # the other records are copies of Consul's
        kinds = {"external node": kinds["external node"]}
    examples = ((kind, next(names, None)) for kind, names in kinds.items())
    return [f"{kind} {quoted(name)}" for kind, name in examples if name is not None]


def _keys(state: State) -> Iterator[str]:
    for entry in state.kv.rows.values():
        is_lock = entry.flags in {LOCK_FLAGS, SEMAPHORE_FLAGS}
        if not is_lock and not entry.key.startswith(sync_status.PREFIX):
            yield entry.key


def _config_entries(state: State) -> Iterator[str]:
    """The entries and intentions, apart from unchanged ones of ``config_entries.bootstrap``."""
    if "mesh" in state.cursors.rows:
        return
    for table in (state.config_entries, state.intentions):
        for entry in table.rows.values():
            kind = INTENTIONS if isinstance(entry, ServiceIntentions) else KIND_OF[type(entry)]
            name = f"{kind}/{entry.name}"
            if entry.modify_index > entry.create_index or not is_used(state, name.lower()):
                yield name


def _external_nodes(state: State) -> Iterator[str]:
    for node in external_nodes(state):
        meta = state.nodes.rows[node.lower()].meta or {}
        if meta.get("external-source") != "kubernetes":
            yield node


def _owns_acls(state: State) -> bool:
    return "acl" not in state.cursors.rows


def _is_from_setup(policy: ACLPolicy) -> bool:
    is_from_init = policy.name in {METRICS_POLICY, REPLICATION_POLICY}
    return is_from_init or policy.description == CHART_DESCRIPTION


def _policies(state: State) -> Iterator[str]:
    for policy in state.policies.rows.values() if _owns_acls(state) else ():
        if policy.id not in {MANAGEMENT_ID, READ_ONLY_ID} and not _is_from_setup(policy):
            yield policy.name


def _tokens(state: State) -> Iterator[str]:
    for token in state.tokens.rows.values():
        is_replicated = not token.local and not _owns_acls(state)
        is_issued = token.auth_method or state.hosts.count("token", token.accessor_id)
        if not is_replicated and not is_issued and _serves_applications(state, token):
            yield token.accessor_id


def _serves_applications(state: State, token: ACLToken) -> bool:
    """Whether ``token`` is more than a management token, an agent's, or one of the setup."""
    policies = (state.policies.rows.get(link.id) for link in token.policies)
    return bool(
        token.service_identities
        or token.roles
        or token.rules
        or any(each.template_name not in _AGENT_TEMPLATES for each in token.templated_policies)
        or any(each and each.id != MANAGEMENT_ID and not _is_from_setup(each) for each in policies)
    )


def _auth_methods(state: State) -> Iterator[str]:
    """The auth methods, apart from one whose binding rules are all the Helm chart's."""
    for name, method in state.auth_methods.rows.items():
        descriptions = {rule.description for rule in state.binding_rules.by("method", name)}
        if descriptions != {CHART_DESCRIPTION}:
            yield method.name
