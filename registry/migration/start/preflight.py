"""Decides whether a migration may start, and what its operator should know. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from datetime import datetime
from typing import Final

from cryptography import x509

from lictor.plurals import counted
from lictor.registry.acl.authorizer import READ_ONLY
from lictor.registry.compat import durations
from lictor.registry.config import AgentConfig
from lictor.registry.model.acl import ANONYMOUS_ID, MANAGEMENT_ID
from lictor.registry.model.acl_settings import ACLSettings
from lictor.registry.model.hosts import name_problem
from lictor.registry.model.migration.api import MigratingHost
from lictor.registry.model.migration.record import MIRROR_CHECK
from lictor.registry.model.quota import WARN_SHARE, mebibytes
from lictor.registry.queries.token_resolver import shared_authorizer
from lictor.registry.snapshots.losses import ACCEPT_LOSS, Loss
from lictor.registry.state.commands.hosts.lookup import trust_of
from lictor.registry.state.commands.migration.restore import own_data
from lictor.registry.state.quota.owners import category_sizes
from lictor.registry.state.store import State

from .survey import ConsulAgent, Survey

MAX_NAMES: Final = 10
DEFAULT_TTL_MIN: Final = 10.0
AMPLE_CONNECTIONS: Final = 1000
AMPLE_VALIDITY: Final = 90 * 86_400
NEEDS_MANAGEMENT: Final = (
    "the migration needs a token of Consul that has the policy global-management, "
    "and no other policy or role"
)
SPLIT_ADVICE: Final = 'see "Start the servers" in docs/guides/migrating.md'
_ENTERPRISE: Final = ("ent", "pro", "prem")
_RESOURCE_EXPERIMENTS: Final = frozenset({"resource-apis", "v2tenancy"})
_FEDERATED: Final = "only a single datacenter can move live; restore a snapshot instead"


@dataclass(frozen=True, slots=True)
class Target:
    """The Lictor cluster, as its leader sees it."""

    config: AgentConfig
    hosts: tuple[MigratingHost, ...]
    other_datacenters: tuple[str, ...]
    quota_bytes: int
    gossip_keys: frozenset[str] = field(repr=False)


def named(names: Iterable[str]) -> str:
    """The first few of ``names``, and the number of the others."""
    ordered = sorted(set(names))
    more = f" and {len(ordered) - MAX_NAMES} more" if len(ordered) > MAX_NAMES else ""
    return ", ".join(ordered[:MAX_NAMES]) + more


# -- refusals -------------------------------------------------------------------------------------


def target_refusals(target: Target, state: State) -> Iterator[str]:
    """Why this cluster cannot take an import."""
    if target.other_datacenters:
        yield f"Lictor is federated with {named(target.other_datacenters)}: {_FEDERATED}"
    yield from down_policy_refusals(target.config)
    if found := own_data(state):
        yield f"the import would delete Lictor's own data ({found}); use a new cluster"


def down_policy_refusals(config: AgentConfig) -> Iterator[str]:
    """A server enforces its copies of Consul's tokens until ``-max-stale`` runs out."""
    if config.acl.enabled and config.acl.down_policy == "deny":
        yield (
            "acl.down_policy is deny on Lictor's leader, but copies of Consul's tokens stay valid "
            "for -max-stale; lower that, and use extend-cache on Lictor's servers until the finish"
        )


def server_refusals(survey: Survey, config: AgentConfig) -> Iterator[str]:
    """Why these servers of Consul, or this token, do not fit a cluster with ``config``."""
    others = set(survey.datacenters)
    for url, agent in survey.agents.items():
        own = agent.config
        others.add(agent.setting("PrimaryDatacenter") or own.datacenter)
        others.discard(own.datacenter)
        if not own.server:
            yield f"{url} is a client agent, which will be swapped; give Consul's servers"
            continue
        yield from edition_refusals(agent)
        if own.node_id not in survey.raft_ids:
            yield f"{url} is not a server of the same cluster as {next(iter(survey.agents))}"
        for name, theirs, ours in _required_settings(agent, config):
            if theirs != ours:
                yield f"{_contrast(name, theirs, ours)}; they must be equal"
    if others:
        yield f"Consul is federated with {named(others)}: {_FEDERATED}"
    if (token := survey.token) is not None:
        # another policy can deny a part of a list, which older releases do not report
        policies = [link.id for link in token.policies or ()]
        if policies != [MANAGEMENT_ID] or token.roles:
            yield NEEDS_MANAGEMENT


def edition_refusals(agent: ConsulAgent) -> Iterator[str]:
    """Whether this server can restrict access with records that replication does not read."""
    name, version = agent.config.node_name, agent.config.version
    if version.partition("+")[2].startswith(_ENTERPRISE):
        yield (
            f"{name} runs Consul Enterprise, whose namespaces and partitions Lictor cannot follow; "
            "use the community edition, or restore a snapshot instead"
        )
    if found := _RESOURCE_EXPERIMENTS.intersection(agent.setting("Experiments") or ()):
        yield (
            f"{name} has the experiments {named(found)}, whose resources Lictor cannot follow; "
            "turn them off"
        )


def gossip_refusals(target: Target, survey: Survey) -> Iterator[str]:
    """Only different keys keep an agent of Consul from accepting Lictor's members."""
    ours, theirs = target.gossip_keys, survey.gossip_keys
    risk = (
        "a swap back could put Lictor's servers into Consul's pool; "
        "give Lictor's agents a new key from `lictor keygen`"
    )
    if theirs is None:  # it has a key, and the plan warns
        return
    if ours & theirs:
        yield f"both sides have the same gossip key: {risk}"
    elif not (ours or theirs):
        yield f"neither side has a gossip key: {risk}"


def _required_settings(
    agent: ConsulAgent, config: AgentConfig
) -> Iterator[tuple[str, object, object]]:
    """Each with its value in Consul and in Lictor."""
    acl, has_acls = config.acl, bool(agent.setting("ACLsEnabled"))
    yield "datacenter", agent.config.datacenter, config.datacenter
    yield "acl.enabled", has_acls, acl.enabled
    policy = agent.setting("ACLDefaultPolicy") if has_acls else "allow"
    if has_acls and acl.enabled:
        yield "acl.default_policy", policy, acl.default_policy
        lists = bool(agent.setting("ACLEnableKeyListPolicy"))
        yield "acl.enable_key_list_policy", lists, acl.enable_key_list_policy
    if agent.setting("ConnectEnabled"):
        yield "connect.enabled", True, config.connect.enabled
        intentions = agent.setting("DefaultIntentionPolicy")
        if intentions or config.default_intention_policy:
            ours = "allow" if config.default_allow else "deny"
            yield "default_intention_policy", intentions or policy, ours


def _contrast(name: str, theirs: object, ours: object) -> str:
    return f"{name} is {str(theirs).lower()} in Consul and {str(ours).lower()} in Lictor"


def import_refusals(
    target: Target, theirs: State, losses: Iterable[Loss], *, accept_loss: bool
) -> Iterator[str]:
    """Why Consul's state ``theirs`` cannot be imported. ``losses`` include the differences."""
    mirrored = {
        it.node.lower() for it in theirs.checks.rows.values() if it.check_id == MIRROR_CHECK
    }
    if mirrored:
        yield (
            f"another migration has mirrored nodes into this Consul ({named(mirrored)}); "
            "abort it, or deregister them if its cluster is gone"
        )
    ours = {host.name.lower() for host in target.hosts}
    if shared := {name for name in ours - mirrored if name in theirs.nodes.rows}:
        yield f"these node names are in use on both sides: {named(shared)}"
    widening = 0
    for loss in losses:
        widening += loss.widens_access
        if loss.kind in {"CA provider", "CA root key"}:
            yield (
                f'Lictor cannot sign under the root of Consul\'s CA "{loss.name}", so the two '
                "sides would not trust each other; change Consul to its built-in provider first"
            )
    if widening and not accept_loss:
        yield (
            f"{counted(widening, 'record')} could widen access, as `lictor migrate plan` shows; "
            f"change that in Consul, or accept it with -{ACCEPT_LOSS}"
        )


# -- warnings -------------------------------------------------------------------------------------


def server_warnings(survey: Survey, config: AgentConfig) -> Iterator[str]:
    """What the operator should know of Consul's servers and their settings."""
    given = {agent.config.node_name for agent in survey.agents.values()}
    if missing := [it.name for it in survey.hosts if it.server and it.name not in given]:
        yield f"Lictor cannot fail over to {named(missing)}; repeat -consul-addr for each server"
    if survey.gossip_keys is None:
        yield "Consul did not list its gossip keys; make sure that Lictor has none of them"
    if plain := [url for url in survey.agents if url.startswith("http:")]:
        yield f"tokens and keys travel unencrypted to {named(plain)}"
    if survey.token is not None and survey.token.expiration_time:
        yield f"the migration's token expires at {survey.token.expiration_time}"
    for agent in survey.agents.values():
        if 0 < (limit := agent.setting("HTTPMaxConnsPerClient") or 0) < AMPLE_CONNECTIONS:
            yield (
                f"limits.http_max_conns_per_client is {limit} on Consul's servers; raise it above "
                "the number of different key watches, or those of moved hosts will poll"
            )
        if config.connect.enabled and not agent.setting("ConnectEnabled"):
            yield "Consul has no service mesh, so Lictor's has no CA until the migration finishes"
        for name, theirs, ours in _advised_settings(agent, config):
            if theirs is not None and theirs != ours:
                yield _contrast(name, theirs, ours)


def certificate_expiry(cert_pem: str) -> datetime | None:
    """When the chain stops being valid; ``None`` if that cannot be read."""
    try:
        chain = x509.load_pem_x509_certificates(cert_pem.encode())
    except ValueError, x509.InvalidVersion:
        return None
    return min(each.not_valid_after_utc for each in chain)


def certificate_warnings(cert_pem: str, *, now: float) -> Iterator[str]:
    """Nothing renews Lictor's copy of the client certificate, and all forwarding needs it."""
    if not cert_pem:
        return
    if (expiry := certificate_expiry(cert_pem)) is None:
        yield "the expiry of the client certificate cannot be read"
        return
    if expiry.timestamp() - now < AMPLE_VALIDITY:
        yield (
            f"the client certificate expires at {expiry:%Y-%m-%dT%H:%M:%SZ}; repeat the start "
            "with a new one before that, or moved hosts cannot use keys and sessions"
        )


def _advised_settings(
    agent: ConsulAgent, config: AgentConfig
) -> Iterator[tuple[str, object, object]]:
    limits = config.limits
    yield "limits.kv_max_value_size", agent.setting("KVMaxValueSize"), limits.kv_max_value_size
    yield "limits.txn_max_req_len", agent.setting("TxnMaxReqLen"), limits.txn_max_req_len
    theirs = agent.setting("SessionTTLMin")
    yield (
        "session_ttl_min",
        durations.format(DEFAULT_TTL_MIN) if theirs == "0s" else theirs,
        durations.format(config.session_ttl_min),
    )
    if config.acl.enabled:
        yield "acl.down_policy", agent.setting("ACLDownPolicy"), config.acl.down_policy


def import_warnings(target: Target, survey: Survey, ours: State, theirs: State) -> Iterator[str]:
    """What the import deletes in Lictor, and what will stand in the way of the finish."""
    for host in survey.hosts:
        if host.server and (work := _work_on(host.name.lower(), theirs)):
            yield f"Consul's server {host.name} has {work}; {SPLIT_ADVICE}"
    if failed := [it.name for it in survey.hosts if not (it.alive or it.server)]:
        yield f"these agents have failed; move them, or force them to leave: {named(failed)}"
    yield from _refused_until_finish(theirs)
    yield "until the finish, moved hosts refuse to save snapshots; save them at Consul's servers"
    misnamed = [it.name for it in survey.hosts if not it.server and name_problem(it.name)]
    if misnamed and trust_of(ours) is not None:
        yield (
            f"these agents cannot enroll until you rename them in Consul: {named(misnamed)}; "
            f"in a cluster that manages its hosts, {name_problem(misnamed[0])}"
        )
    size_bytes = sum(category_sizes(theirs).values())
    if 0 < target.quota_bytes * WARN_SHARE <= size_bytes:
        yield (
            f"Consul's data take {mebibytes(size_bytes)} in Lictor, whose quota is "
            f"{mebibytes(target.quota_bytes)}; raise limits.state_max_bytes or add memory"
        )
    if replaced := list(_replaced_records(ours, theirs)):
        yield f"the import deletes these records of Lictor: {named(replaced)}"


def agent_token_warnings(config: AgentConfig, theirs: State) -> Iterator[str]:
    """Whether the leader has a token of Consul that is for another node. It sees only its own."""
    secret, node = config.acl.tokens.agent, config.node_name
    if not (config.acl.enabled and secret):
        return
    denies = config.acl.default_policy == "deny"
    settings = ACLSettings(config.datacenter, "deny" if denies else "allow")
    found = shared_authorizer(theirs, secret, settings)
    if found is not None and not found[0].allows("node", node, "write"):
        yield (
            f"the acl.tokens.agent of Lictor's server {node} lacks node:write on that name in "
            "Consul, so the server cannot sync with it; give each new server a token for its name"
        )


def _refused_until_finish(theirs: State) -> Iterator[str]:
    """The programs that visibly use Consul, and whose requests Lictor cannot forward."""
    synced = [
        row.node
        for row in theirs.services.rows.values()
        if (row.service.meta or {}).get("external-source") == "kubernetes"
    ]
    if synced:
        yield (
            f"a Kubernetes sync writes the nodes {named(synced)}, and moved hosts may refuse its "
            "transactions; point it at Consul's servers until the finish"
        )
    yield (
        "until the finish, moved hosts refuse some requests, such as a transaction on both keys "
        'and the catalog; see "Forwarded requests" in docs/reference/migration.md'
    )


def _work_on(node: str, state: State) -> str:
    services = {row.service.name for row in state.services.by("node", node)} - {"consul"}
    sessions = state.sessions.count("node", node)
    found = [f"the services {named(services)}"] if services else []
    return " and ".join([*found, counted(sessions, "session")] if sessions else found)


def _replaced_records(ours: State, theirs: State) -> Iterator[str]:
    """What the set-up of a new cluster creates. The tokens of managed hosts stay."""
    secrets = {token.secret_id for token in theirs.tokens.rows.values()}
    for accessor, token in ours.tokens.rows.items():
        stays = accessor == ANONYMOUS_ID or ours.hosts.count("token", accessor)
        if not stays and token.secret_id not in secrets:
            yield f'token "{token.description or accessor}"'
    for id_, policy in ours.policies.rows.items():
        if id_ not in {MANAGEMENT_ID, READ_ONLY.id} and id_ not in theirs.policies.rows:
            yield f'policy "{policy.name}"'
    for key, entry in ours.config_entries.rows.items():
        if key not in theirs.config_entries.rows:
            yield f'config entry "{entry.name}"'
