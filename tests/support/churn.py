"""Random commands over a few colliding names, and every list question about them."""

from msgspec.structs import replace

from lictor.connect.discovery import config_entries as entries
from lictor.connect.records import Expose, MeshGateway
from lictor.registry.errors import RegistryError
from lictor.registry.model.acl import Link, ServiceIdentity
from lictor.registry.model.acl_settings import ACLSettings
from lictor.registry.model.commands.acl import DeleteToken, InitializeACL, SetPolicy, SetToken
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.commands.cluster import BeginRestore, CompleteRestore, StageRestore
from lictor.registry.model.commands.kv import DeleteKey, DeleteTree, SetKey
from lictor.registry.model.commands.mesh import DeleteConfigEntry, SetConfigEntry
from lictor.registry.model.commands.txn import ApplyOperations, KeyOperation, ServiceOperation
from lictor.registry.model.questions.catalog import (
    ChecksInState,
    DumpServices,
    KindInstances,
    ListNodes,
    NameServices,
    NodeChecks,
    ServiceChecks,
    ServiceHealth,
    ServiceInstances,
)
from lictor.registry.model.questions.kv import ListKeys, NameKeys
from lictor.registry.model.questions.wrappers import Filtered, WithToken
from lictor.registry.model.records import NO_CONNECT, NO_DEFINITION, NO_PROXY, CheckDefinition
from lictor.registry.queries.answer_cache import AnswerCache, evaluate

from .catalog import NEW, check, node, policy, service, token, uid

SETTINGS = ACLSettings("dc1", "deny")
NODES = ("a1", "A2", "a2", "b1", "b2")
SERVICES = ("web", "web", "Web", "db", "edge")
IDS = ("i", "I", "j", "k")
KEYS = tuple(f"{folder}/{name}" for folder in ("app", "app/x", "ops") for name in "123")
TOKENS = range(1, 5)
SECRETS = ("", *(uid(100 + number) for number in TOKENS))
RULES = (
    'node_prefix "" { policy = "read" }',
    'node_prefix "" { policy = "write" }',
    'node_prefix "a" { policy = "read" }',
    'node "b1" { policy = "deny" }',
    'service_prefix "" { policy = "read" }',
    'service "web" { policy = "read" }',
    'service "db" { policy = "write" }',
    'service "Web" { policy = "deny" }',
    'key_prefix "" { policy = "read" }',
    'key_prefix "app/" { policy = "list" }',
    'key "app/2" { policy = "deny" }',
)
RACK = (("rack", "1"),)
DEFINITIONS = (NO_DEFINITION, NO_DEFINITION, CheckDefinition(body="secret"))

QUESTIONS = (
    *(
        kind(name, **options)
        for kind in (ServiceHealth, ServiceInstances)
        for name, options in (
            ("web", {}),
            ("WEB", {"tags": ("V1",)}),
            ("web", {"node_meta": RACK}),
            ("web", {"connect": True}),
            ("db", {"connect": True, "merged": True}),
        )
    ),
    ServiceHealth("web", passing=True),
    ServiceHealth("db", ingress=True),
    Filtered(ServiceHealth("web"), "Service.Port == 1"),
    ListNodes(),
    ListNodes(RACK),
    Filtered(ListNodes(), 'Address == "10.0.0.1"'),
    NameServices(),
    NameServices(RACK),
    Filtered(NameServices(), "ServicePort == 1"),
    NodeChecks("a2"),
    ServiceChecks("web", RACK),
    ChecksInState("any"),
    ChecksInState("critical"),
    Filtered(ChecksInState("any"), 'Status == "passing"'),
    DumpServices(),
    KindInstances("terminating-gateway"),
    ListKeys(""),
    ListKeys("app/"),
    Filtered(ListKeys("app/"), "Flags == 1"),
    NameKeys("app"),
)


def a_question(rng):
    return WithToken(rng.choice(QUESTIONS), rng.choice(SECRETS), SETTINGS)


def a_service(rng):
    tags = rng.choice((None, ("v1",), ("v2", "v1"), ("v3",)))
    plain = service(rng.choice(SERVICES), id=rng.choice(IDS), tags=tags, port=rng.randrange(3))
    kind = rng.choice(("", "", "", "native", "connect-proxy", "gateway"))
    if kind == "native":
        return replace(plain, connect=replace(NO_CONNECT, native=True))
    if kind == "connect-proxy":
        proxy = replace(NO_PROXY, destination_service_name=rng.choice(SERVICES))
        return replace(plain, kind=kind, proxy=proxy)
    if kind:
        return replace(plain, name="edge", kind=rng.choice(("terminating", "ingress")) + "-gateway")
    return plain


def a_check(rng, name, instance):
    status = rng.choice(("passing", "passing", "critical"))
    changes = {"service_id": instance, "status": status, "definition": rng.choice(DEFINITIONS)}
    return check(name, rng.choice(("c", "C", "d")) + instance, **changes)


def a_registration(rng):
    name, instance = rng.choice(NODES), a_service(rng) if rng.random() < 0.6 else None
    host = node(name, address=f"10.0.0.{rng.randrange(2)}", meta={"rack": rng.choice("12")})
    owners = rng.choices(("", instance.id if instance else rng.choice(IDS)), k=rng.randrange(3))
    checks = tuple(a_check(rng, name, owner) for owner in owners)
    return RegisterEntity(host, instance, checks, skip_node_update=rng.random() < 0.7)


def a_deregistration(rng):
    what = rng.choice(({}, {"service_id": rng.choice(IDS)}, {"check_id": rng.choice(("c", "ci"))}))
    return DeregisterEntity(rng.choice(NODES), **what)


def a_key_change(rng):
    key = rng.choice(KEYS)
    written = SetKey(key, b"<%d>" % rng.randrange(3), flags=rng.randrange(2))
    return rng.choice((written, written, written, DeleteKey(key), DeleteTree(key[:-1])))


def a_transaction(rng):
    """Half of them fail at the last operation, and are rolled back."""
    operations = [
        ServiceOperation(rng.choice(("set", "delete")), rng.choice(NODES), a_service(rng)),
        KeyOperation(rng.choice(("set", "delete")), rng.choice(KEYS)),
        KeyOperation(rng.choice(("get", "get-tree")), "missing"),
    ]
    return ApplyOperations(tuple(operations))


def an_entry_change(rng):
    name = rng.choice(("web", "db", "*"))
    linked = (entries.LinkedService(name=name),)
    exposed = (entries.IngressService(name="db", hosts=None),)
    listeners = (entries.IngressListener(port=80, protocol="tcp", services=exposed),)
    no_tls = entries.GatewayTLS(enabled=False)
    usual = {"mesh_gateway": MeshGateway(), "expose": Expose(), **NEW}
    entry = rng.choice((
        entries.TerminatingGateway(name="edge", services=linked, **NEW),
        entries.IngressGateway(name="edge", tls=no_tls, listeners=listeners, **NEW),
        entries.ProxyDefaults(name="global", config={"a": rng.randrange(3)}, **usual),
    ))  # fmt: skip
    if rng.random() < 0.3:
        return DeleteConfigEntry(entries.KIND_OF[type(entry)], entry.name)
    return SetConfigEntry(entry)


def a_policy(rng, number):
    return SetPolicy(policy(number, rules="\n".join(rng.sample(RULES, rng.randrange(2, 8)))))


def a_token(rng, number):
    identities = (ServiceIdentity(service_name=f"s{number}"),) if rng.random() < 0.3 else ()
    links = (Link(id=uid(rng.randrange(1, 4))),)
    return SetToken(token(number, policies=links, service_identities=identities))


def an_acl_change(rng):
    number = rng.choice(TOKENS)
    changes = (a_policy(rng, number), a_token(rng, number), a_token(rng, number))
    changes = [replace(each, exists=rng.random() < 0.7) for each in changes]
    return rng.choice((*changes, *changes, DeleteToken(uid(number))))


def first_commands(rng):
    return [
        InitializeACL(),
        *(make(rng, number) for make in (a_policy, a_token) for number in TOKENS),
        *(make(rng) for make in (a_registration, a_key_change) for _ in range(15)),
    ]


def a_command(rng):
    makers = (a_registration, a_deregistration, a_key_change, a_transaction, an_entry_change)
    return rng.choices((*makers, an_acl_change), (10, 2, 4, 2, 2, 2))[0](rng)


def restore_commands(frames):
    return [BeginRestore("r"), StageRestore("r", 0, frames), CompleteRestore("r", 1)]


def saved(state):
    return b"".join(state.snapshot().frames())


def fresh(state, question):
    """The answer from the query's handler, or the type of its error."""
    try:
        return evaluate(state, question, AnswerCache(state))
    except RegistryError as error:
        return type(error)
