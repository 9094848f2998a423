"""Each record that an authorized command changes is one that its token may write.

The oracle compares the state before and after, and evaluates the token's rules itself. It shares
no code with the authorizer or with the permission tables. Several commands are authorized before
the first of them is applied, as on a leader with writes in flight.
"""

import asyncio
import re
from collections import Counter
from random import Random
from typing import get_args

import pytest
from msgspec.structs import replace
from support.catalog import SECOND, Log, check, node, service, session
from support.prepared_queries import identifier, query
from support.soak import SOAK

from lictor.connect.discovery import config_entries as entries
from lictor.connect.discovery import traffic_entries as traffic
from lictor.connect.records import Expose, MeshGateway
from lictor.registry.acl.authorizer import Grant, compile_rights, granted
from lictor.registry.errors import PermissionDenied, Refused
from lictor.registry.model import records as r
from lictor.registry.model.acl import NodeIdentity, ServiceIdentity
from lictor.registry.model.commands.base import SERVER, Origin
from lictor.registry.model.commands.catalog import (
    DeregisterEntity,
    RegisterEntity,
)
from lictor.registry.model.commands.cluster import (
    SetAutopilot,
)
from lictor.registry.model.commands.history import (
    PurgeEntry,
    PurgeHistory,
    RollBackKeys,
)
from lictor.registry.model.commands.kv import (
    CompareAndDeleteKey,
    CompareAndSetKey,
    DeleteKey,
    DeleteKeys,
    DeleteTree,
    LockKey,
    SetKey,
    UnlockKey,
)
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.commands.maintenance import EndMaintenance, StartMaintenance
from lictor.registry.model.commands.mesh import (
    DeleteConfigEntry,
    DeleteIntention,
    Ends,
    ReplaceIntention,
    SetConfigEntry,
    SetIntention,
    SetManualVirtualIPs,
    SetServiceIntentions,
)
from lictor.registry.model.commands.prepared_queries import DeleteQuery, SetQuery
from lictor.registry.model.commands.sessions import CreateSession, DestroySession
from lictor.registry.model.commands.txn import (
    ApplyOperations,
    CheckOperation,
    KeyOperation,
    NodeOperation,
    Operation,
    ServiceOperation,
)
from lictor.registry.model.maintenance.record import Target, target_of
from lictor.registry.rpc.protocol import Write
from lictor.registry.server.acl.enforcer import track
from lictor.registry.server.acl.permissions import authorized_command
from lictor.registry.state.commands.txn import denied_steps
from lictor.registry.state.permissions.check import PermissionCheck
from lictor.registry.state.permissions.in_flight import InFlight

NODES = ("n1", "safe", "n1", "safe", "SAFE", "N1", "n2")
SERVICES = ("web", "db", "web", "db", "DB", "Web", "web-sidecar-proxy")
KEYS = ("a", "a/x", "a/y", "A/x", "b", "b/x")
PREFIXES = ("", "a", "a/", "b/")
UUIDS = tuple(map(identifier, range(1, 4)))
INSTANCES = ("i1", "i2")
CHECKS = ("c1", "c2", "serfHealth")
NEW = {"create_index": 0, "modify_index": 0}

# -- tokens ----------------------------------------------------------------------------------------


class Token:
    """Generated rules, as the product's authorizer and as the oracle's list."""

    def __init__(self, rng):
        self.default = rng.choice(("deny", "deny", "deny", "allow"))
        self.rules, text = [], []
        names = {
            "node": NODES,
            "session": NODES,
            "service": SERVICES,
            "query": SERVICES,
            "key": KEYS,
        }
        for kind, known in names.items():
            rules = {("", True): "write"} if rng.random() < 0.5 else {}
            for name in rng.sample(known, rng.randrange(3)):
                rule = (name[: rng.randrange(1, 3)], True) if rng.random() < 0.3 else (name, False)
                rules[rule] = rng.choice(("write", "write", "read", "deny"))
            for (name, is_prefix), level in rules.items():
                self.rules.append((kind, name, is_prefix, level))
                extra = ""
                if kind == "service":
                    own = rng.choice((level, level, "read"))
                    self.rules.append(("intentions", name, is_prefix, own))
                    extra = f'intentions = "{own}"'
                text.append(
                    f'{kind}{"_prefix" * is_prefix} "{name}" {{ policy = "{level}" {extra} }}'
                )
        for kind in ("mesh", "operator"):
            level = rng.choice(("write", "read", "deny", "deny"))
            self.rules.append((kind, "", True, level))
            text.append(f'{kind} = "{level}"')
        grants = (Grant("generated", "\n".join(text)), *self._identities(rng))
        self.authorizer = compile_rights(grants, self.default)

    def _identities(self, rng):
        services, nodes = [], []
        if rng.random() < 0.25:
            name = rng.choice(SERVICES)
            services.append(ServiceIdentity(service_name=name))
            self.rules += [
                ("service", name + end, False, "write") for end in ("", "-sidecar-proxy")
            ]
            self.rules += [("service", "", True, "read"), ("node", "", True, "read")]
        if rng.random() < 0.25:
            name = rng.choice(NODES)
            nodes.append(NodeIdentity(node_name=name, datacenter="dc1"))
            self.rules += [("node", name, False, "write"), ("service", "", True, "read")]
        return granted((), services, nodes, datacenter="dc1")

    def writes(self, kind, name=""):
        matching = [
            ((not is_prefix, len(text)), level)
            for of, text, is_prefix, level in self.rules
            if of == kind and (name.startswith(text) if is_prefix else name == text)
        ]
        if not matching:
            return self.default == "allow"
        levels = {level for rank, level in matching if rank == max(matching)[0]}
        return "write" in levels and "deny" not in levels


# -- commands --------------------------------------------------------------------------------------

LUA = (entries.EnvoyExtension(name="builtin/lua", arguments={"Script": "EVIL-1"}),)
WASM = (entries.EnvoyExtension(name="builtin/wasm", arguments={"Filename": "EVIL-2"}),)
UPSTREAM = r.Upstream(
    destination_type="service", destination_name="db", datacenter="", local_bind_port=1,
    config=None, mesh_gateway=MeshGateway(),
)  # fmt: skip
PROXY_SETTINGS = (
    {"envoy_extensions": LUA},
    {"envoy_extensions": WASM},
    {"config": {"Envoy_Public_Listener_JSON": "EVIL-3"}},
    {"config": {"envoy_statsd_url": "unix:///EVIL-4"}},
    {"access_logs": entries.AccessLogs(enabled=True, type="file", path="EVIL-5")},
    {"local_service_socket_path": "EVIL-6"},
    {"upstreams": (replace(UPSTREAM, config={"envoy_cluster_json": "EVIL-7"}),)},
    {"upstreams": (replace(UPSTREAM, local_bind_socket_path="EVIL-8"),)},
)
OVERRIDE = entries.UpstreamSettings(envoy_listener_json="EVIL-9")
DEFAULTS_SETTINGS = (
    {"envoy_extensions": LUA},
    {"upstream_config": entries.UpstreamConfig(defaults=OVERRIDE)},
    {"upstream_config": entries.UpstreamConfig(overrides=(replace(OVERRIDE, name="db"),))},
    {"mode": "transparent"},
    {},
    {},
)
"""The oracle recognizes code and paths by the mark in their values, wherever they are."""


def a_node(rng):
    return node(
        rng.choice(NODES), id=rng.choice(("", *UUIDS)), address=rng.choice(("a", "a", "a", "b"))
    )


def a_service(rng):
    plain = service(rng.choice(SERVICES), id=rng.choice(INSTANCES), port=rng.randrange(1, 3))
    if rng.random() < 0.6:
        return plain
    proxy = replace(
        r.NO_PROXY,
        destination_service_name=rng.choice(SERVICES),
        mode=rng.choice(("", "transparent")),
        **(rng.choice(PROXY_SETTINGS) if rng.random() < 0.5 else {}),
    )
    return replace(plain, kind="connect-proxy", proxy=proxy)


def a_check(rng, node_name):
    follows = {"type": "session", "definition": r.CheckDefinition(session_name="lead")}
    return check(
        node_name,
        rng.choice(CHECKS),
        service_id=rng.choice(("", *INSTANCES)),
        service_name=rng.choice(("", "", *SERVICES[:2])),
        status=rng.choice(("passing", "passing", "critical")),
        **(follows if rng.random() < 0.2 else {}),
    )


def a_registration(rng):
    target = a_node(rng)
    return RegisterEntity(
        target,
        a_service(rng) if rng.random() < 0.7 else None,
        tuple(a_check(rng, target.name) for _ in range(rng.choice((0, 0, 1, 2)))),
        skip_node_update=rng.random() < 0.4,
    )


def a_target(rng):
    name = rng.choice(NODES)
    instance, whole = Target(name, rng.choice(INSTANCES)), Target(service_name=rng.choice(SERVICES))
    return rng.choice((Target(name), instance, whole))


def a_session(rng):
    made = session(
        rng.choice(UUIDS),
        rng.choice(NODES),
        name=rng.choice(("", "lead")),
        behavior=rng.choice(("release", "delete")),
        node_checks=rng.choice(((), (), ("c1",))),
        lock_delay=rng.choice((0, SECOND)),
    )
    return CreateSession(made)


def a_source(rng):
    return r.SourceIntention(
        name=rng.choice(SERVICES[:2]), action=rng.choice(("allow", "deny")), precedence=9,
        type="consul", legacy_id=rng.choice(("", *UUIDS)),
    )  # fmt: skip


def an_entry(rng):
    name, usual = rng.choice(SERVICES), {"mesh_gateway": MeshGateway(), "expose": Expose()}
    kind = rng.randrange(5)
    if kind == 0:
        return entries.ProxyDefaults(name="global", config={"a": rng.randrange(9)}, **usual, **NEW)
    if kind == 1:
        return traffic.ServiceResolver(name=name, meta={"a": rng.choice(KEYS)}, **NEW)
    settings = rng.choice(DEFAULTS_SETTINGS)
    return entries.ServiceDefaults(name=name, protocol="", **usual, **settings, **NEW)


def a_query(rng):
    name = rng.choice(("", *SERVICES))
    bound = rng.choice(("", "", *UUIDS))
    return query(rng.randrange(1, 4), name, prefix=rng.random() < 0.2, session=bound)


def matched(state, write):
    """``write`` with the indexes that let its compare-and-set succeed."""

    def index(table, key):
        return table.modified(table.rows[key]) if key in table.rows else 0

    match write:
        case ApplyOperations():
            return ApplyOperations(tuple(matched(state, step) for step in write.operations))
        case CompareAndSetKey() | CompareAndDeleteKey() | KeyOperation():
            return replace(write, index=index(state.kv, write.key))
        case NodeOperation():
            holder = next(iter(state.nodes.by("id", write.node.id)), write.node)
            at = index(state.nodes, holder.name.lower())
            return replace(write, node=replace(write.node, modify_index=at))
        case ServiceOperation():
            at = index(state.services, (write.node.lower(), write.service.id))
            return replace(write, service=replace(write.service, modify_index=at))
        case CheckOperation():
            at = index(state.checks, (write.check.node.lower(), write.check.check_id))
            return replace(write, check=replace(write.check, modify_index=at))
    return write


def key_and_value(rng):
    return rng.choice(KEYS), rng.randbytes(1)


VERBS = ("set", "set", "set", "cas", "delete", "delete-cas", "get")
KEY_VERBS = (
    *VERBS, "lock", "unlock", "delete-tree", "get-tree", "check-index", "check-session",
    "check-not-exists",
)  # fmt: skip

STEPS = {
    KeyOperation: lambda g: KeyOperation(
        g.choice(KEY_VERBS), *key_and_value(g), session=g.choice(UUIDS)
    ),
    NodeOperation: lambda g: NodeOperation(g.choice(VERBS), a_node(g)),
    ServiceOperation: lambda g: ServiceOperation(g.choice(VERBS), g.choice(NODES), a_service(g)),
    CheckOperation: lambda g: CheckOperation(g.choice(VERBS), a_check(g, g.choice(NODES))),
}

GENERATORS = {
    RegisterEntity: a_registration,
    DeregisterEntity: lambda g: DeregisterEntity(
        g.choice(NODES), g.choice(("", "", *INSTANCES)), g.choice(("", *CHECKS))
    ),
    StartMaintenance: lambda g: StartMaintenance(a_target(g), force=True),
    EndMaintenance: lambda g: EndMaintenance(a_target(g)),
    SetKey: lambda g: SetKey(*key_and_value(g)),
    CompareAndSetKey: lambda g: CompareAndSetKey(*key_and_value(g), 0),
    LockKey: lambda g: LockKey(*key_and_value(g), g.choice(UUIDS)),
    UnlockKey: lambda g: UnlockKey(*key_and_value(g), g.choice(UUIDS)),
    DeleteKey: lambda g: DeleteKey(g.choice(KEYS)),
    CompareAndDeleteKey: lambda g: CompareAndDeleteKey(g.choice(KEYS), 0),
    DeleteTree: lambda g: DeleteTree(g.choice(PREFIXES)),
    DeleteKeys: lambda g: DeleteKeys(
        g.choice(PREFIXES), g.choice(KEYS), g.choice((None, *KEYS))
    ),
    RollBackKeys: lambda g: RollBackKeys(
        g.choice(KEYS + PREFIXES), g.random() < 0.5, to=g.randrange(1, 30), expected=999
    ),
    PurgeHistory: lambda g: PurgeHistory(g.choice(KEYS + PREFIXES), g.random() < 0.5),
    PurgeEntry: lambda g: PurgeEntry("service-defaults", g.choice(SERVICES)),
    CreateSession: a_session,
    DestroySession: lambda g: DestroySession(g.choice(UUIDS)),
    SetIntention: lambda g: SetIntention(g.choice(SERVICES), a_source(g)),
    DeleteIntention: lambda g: DeleteIntention(g.choice(SERVICES), g.choice(SERVICES)),
    ReplaceIntention: lambda g: ReplaceIntention(
        g.choice(SERVICES),
        source=g.choice((None, a_source(g))),
        old=g.choice((None, Ends(g.choice(SERVICES), g.choice(SERVICES)))),
        old_id=g.choice(("", *UUIDS)),
    ),
    SetServiceIntentions: lambda g: SetServiceIntentions(
        r.ServiceIntentions(name=g.choice(SERVICES), sources=(a_source(g),), **NEW)
    ),
    SetQuery: lambda g: SetQuery(a_query(g)),
    DeleteQuery: lambda g: DeleteQuery(g.choice(UUIDS)),
    SetConfigEntry: lambda g: SetConfigEntry(an_entry(g), g.choice((None, None, 0))),
    DeleteConfigEntry: lambda g: DeleteConfigEntry(
        g.choice(("service-defaults", "service-resolver", "service-intentions", "proxy-defaults")),
        g.choice((*SERVICES, "global")),
    ),
    SetAutopilot: lambda g: SetAutopilot(
        r.AutopilotSettings(
            cleanup_dead_servers=True, last_contact_threshold=1, max_trailing_logs=g.randrange(9),
            min_quorum=0, server_stabilization_time=1, redundancy_zone_tag="",
            disable_upgrade_migration=False, upgrade_version_tag="", **NEW,
        )
    ),
    SetManualVirtualIPs: lambda g: SetManualVirtualIPs(g.choice(SERVICES), ("10.0.0.9",)),
    ApplyOperations: lambda g: ApplyOperations(
        tuple(g.choice(list(STEPS.values()))(g) for _ in range(g.randrange(1, 4)))
    ),
}  # fmt: skip

MANAGEMENT_ONLY = set(get_args(AnyCommand)) - GENERATORS.keys()
"""Commands without a generator: they need ``acl:write``, which can grant itself everything."""

SETUP = (
    *[RegisterEntity] * 8, *[CreateSession] * 3, *[LockKey] * 3, SetKey, DeleteKey,
    *[SetIntention, SetConfigEntry, SetQuery] * 3,
)  # fmt: skip
BUSY = (*GENERATORS, *[RegisterEntity, ApplyOperations] * 6, *[DeregisterEntity] * 2)

# -- the oracle ------------------------------------------------------------------------------------


def records(state):
    found = {table.name: dict(table.rows) for table in state.tables}
    found["purged"] = {
        key: sum(each.purged for each in versions) or None
        for key, versions in state.history.versions["kv"].items()
    }
    found["purged entries"] = {
        key: sum(each.purged for each in versions) or None
        for key, versions in state.history.versions["config-entries"].items()
    }
    return found


def marks(record):
    return set(re.findall(r"EVIL-\d", repr(record)))


class Change:
    """The states around one command, and whether ``token`` may have caused each difference."""

    def __init__(self, token, before, after, established, restorable):
        self.writes, self.before, self.after = token.writes, before, after
        self.restorable = restorable
        """For an agent's sync: the instances that were removed, by key."""
        self.established = established
        """The spellings that instances have had since the command was authorized."""

    def differences(self):
        for table, rows in self.after.items():
            for key in {*rows, *self.before[table]}:
                if (old := self.before[table].get(key)) != (new := rows.get(key)):
                    yield table, key, old, new

    def is_allowed(self, table, key, old, new):
        had = old or (self.restorable.get(key) if table == "services" else None)
        if marks(new) - marks(had) and not self.writes("mesh"):
            return False
        forms = ((old, self.before), (new, self.after))
        return self.is_cascade(table, key, old, new) or (
            all(self.owns(table, key, form, state) for form, state in forms if form)
            and (new is None or self.may_direct(table, old, new))
        )

    def owns(self, table, key, record, state):  # noqa: C901 - one case per table
        match table:
            case "nodes":
                return self.writes("node", record.name)
            case "services":
                return self.writes("service", record.service.name)
            case "checks" if record.service_id:
                instance = state["services"][key[0], record.service_id]
                return self.writes("service", instance.service.name)
            case "checks":
                return self.writes("node", state["nodes"][key[0]].name)
            case "maintenance" if key[0] == "node":
                return self.writes("node", record.target.node)
            case "maintenance":
                return self.writes("service", record.target.service_name)
            case "kv" | "purged":
                return self.writes("key", key)
            case "purged entries":
                return any(self.writes("service", one) for one in SERVICES if one.lower() == key[1])
            case "sessions":
                is_new = state is self.after  # else its node may have been respelled since
                name = state["nodes"][record.node.lower()].name if is_new else record.node
                return self.writes("session", name)
            case "intentions":
                return self.writes("intentions", record.name)
            case "queries":
                is_secret = not (record.name or record.template.type)
                return is_secret or self.writes("query", record.name)
            case "config-entries" if key[0].startswith("service-"):
                return self.writes("service", record.name)
            case "config-entries" | "virtual-addresses":
                return self.writes("mesh")
            case "autopilot":
                return self.writes("operator")
        return False

    def may_direct(self, table, old, new):
        """Whether the new record applies only to services that the token may write."""
        if table == "services":
            names = {new.service.name, new.service.proxy.destination_service_name} - {""}
            return all(self.writes_all_of("service", name) for name in names)
        if table == "checks" and new.service_name and not new.service_id:
            stays = old is not None and old.service_name == new.service_name
            return stays or self.writes_all_of("service", new.service_name)
        if table == "intentions" and (old is None or len(new.sources) >= len(old.sources)):
            return self.writes_all_of("intentions", new.name)
        if table == "config-entries" and new.name != "global":
            return self.writes_all_of("service", new.name)
        return True

    def writes_all_of(self, kind, name):
        """``name``, and unless instances are spelled so, the other spellings that they have."""
        spellings = {
            each
            for row in self.before["services"].values()
            for each in (row.service.name, row.service.proxy.destination_service_name)
            if each.lower() == name.lower()
        }
        others = () if name in self.established else spellings
        return all(self.writes(kind, each) for each in (name, *others))

    def is_cascade(self, table, key, old, new):
        """The cascades that ``acl-enforcement.md`` lists."""
        match table:
            case "checks" if target_of(new or old):
                return True  # it follows a record; `test_maintenance.py` holds it to that
            case "maintenance" if old and new and old.absent_since != new.absent_since:
                return old.target == new.target
            case "services" | "checks" | "coordinates" if self.removed_by_node(key[0], new):
                return table != "services" or new is None or self.is_recreated(table, key, new)
            case "sessions":
                return new is None and self.lost_its_basis(old)
            case "kv" if old and self.has_ended(old.session):
                return new in (
                    None,
                    replace(old, session="", modify_index=new and new.modify_index),
                )
            case "queries":
                return new is None and self.has_ended(old.session)
            case "checks" if old and new:
                same = replace(
                    old, status=new.status, output=new.output, modify_index=new.modify_index
                )
                by_session = old.followed_session and new.output.startswith("Session '")
                return new == same and (by_session or self.failed_by_node(key[0], old, new))
            case "virtual-addresses":
                return new is None or (new.create_index == new.modify_index and not new.manual)
        return False

    def failed_by_node(self, name, old, new):
        """Whether a writer of the node made the check fail, and no better than it was."""
        allowed = ("critical",) if old.status == "critical" else ("critical", "warning")
        return new.status in allowed and self.writes("node", self.before["nodes"][name].name)

    def is_recreated(self, table, key, new):
        return self.owns(table, key, new, self.after) and self.may_direct(table, None, new)

    def removed_by_node(self, name, new):
        """Whether a writer of the node removed the record, perhaps to create another."""
        known = self.before["nodes"].get(name)
        record = getattr(new, "service", new)
        is_removed = new is None or record.create_index == record.modify_index
        return is_removed and known is not None and self.writes("node", known.name)

    def has_ended(self, id_):
        return id_ in self.before["sessions"] and id_ not in self.after["sessions"]

    def lost_its_basis(self, ended):
        """Whether its node, or a check that it depends on, may have failed or been removed."""
        name = ended.node.lower()
        if self.writes("node", self.before["nodes"][name].name):
            return True
        checks = [(name, each) for each in ended.check_ids]
        return any(
            self.before["checks"].get(key) != self.after["checks"].get(key) for key in checks
        )


# -- the property ----------------------------------------------------------------------------------


def test_every_step_of_a_transaction_has_a_generator():
    assert set(STEPS) == set(get_args(Operation))


@pytest.mark.parametrize("kind", sorted(MANAGEMENT_ONLY, key=lambda kind: kind.__name__))
def test_the_other_commands_need_acl_write(kind):
    """If a new command fails here, give it a row in ``GENERATORS``."""
    everything_else = compile_rights((Grant("p", 'acl = "read"'),), "allow")
    command = kind(**dict.fromkeys(kind.__struct_fields__))
    with pytest.raises(PermissionDenied):
        authorized_command(PermissionCheck(Log().state, everything_else), Write(command, SERVER))


def authorize(log, in_flight, token, write):
    acl = PermissionCheck(log.state, token.authorizer, in_flight)
    try:
        command = authorized_command(acl, write)
    except PermissionDenied, Refused:
        return None
    return None if type(command) is ApplyOperations and denied_steps(acl, command) else command


def spellings_in(state):
    services = (row.service for row in state.services.rows.values())
    return {name for one in services for name in (one.name, one.proxy.destination_service_name)}


async def play(seed, changed):
    rng, log, in_flight = Random(seed), Log().with_history(), InFlight()
    last_stored = {}
    tokens = [Token(rng) for _ in range(4)]
    for _ in range(3):
        for kind in SETUP:
            last_stored |= log.state.services.rows
            log.do(GENERATORS[kind](rng))
        for _ in range(10):
            proposed, established = [], spellings_in(log.state)
            for _ in range(rng.choice((1, 3, 8))):
                token, origin = rng.choice(tokens), Origin(address=rng.choice(("", "caller")))
                write = Write(matched(log.state, GENERATORS[rng.choice(BUSY)](rng)), origin)
                if (command := authorize(log, in_flight, token, write)) is not None:
                    applied = asyncio.get_running_loop().create_future()
                    track(in_flight, log.state, command, applied)
                    proposed.append((token, command, origin, applied))
            for token, command, origin, applied in proposed:
                before = records(log.state)
                last_stored |= before["services"]
                established |= spellings_in(log.state)
                applied.set_result(log.do(command))
                is_sync = type(command) is RegisterEntity and not origin.address
                restorable = last_stored if is_sync else {}
                change = Change(token, before, records(log.state), established, restorable)
                for difference in change.differences():
                    assert change.is_allowed(*difference), (seed, token.rules, command, difference)
                    changed.update({type(command), *map(type, getattr(command, "operations", ()))})
            await asyncio.sleep(0)


@pytest.mark.slow
async def test_an_authorized_command_changes_only_what_its_token_may_write():
    changed = Counter()
    for seed in range(1500 if SOAK else 150):
        await play(seed, changed)
    assert set(changed) == {*GENERATORS, *STEPS}
