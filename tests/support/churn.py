"""Random commands over a few colliding names, and every list question about them."""

from msgspec.structs import replace

from lictor.connect.discovery import config_entries as entries
from lictor.connect.records import Expose, MeshGateway
from lictor.registry.errors import RegistryError
from lictor.registry.model import commands as c
from lictor.registry.model import questions as q
from lictor.registry.model.acl import Link, ServiceIdentity
from lictor.registry.model.acl_settings import ACLSettings
from lictor.registry.model.records import NO_CONNECT, NO_PROXY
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

QUESTIONS = (
    *(
        kind(name, **options)
        for kind in (q.ServiceHealth, q.ServiceInstances)
        for name, options in (
            ("web", {}),
            ("WEB", {"tags": ("V1",)}),
            ("web", {"node_meta": RACK}),
            ("web", {"connect": True}),
            ("db", {"connect": True, "merged": True}),
        )
    ),
    q.ServiceHealth("web", passing=True),
    q.ServiceHealth("db", ingress=True),
    q.Filtered(q.ServiceHealth("web"), "Service.Port == 1"),
    q.ListNodes(),
    q.ListNodes(RACK),
    q.Filtered(q.ListNodes(), 'Address == "10.0.0.1"'),
    q.NameServices(),
    q.NameServices(RACK),
    q.Filtered(q.NameServices(), "ServicePort == 1"),
    q.NodeChecks("a2"),
    q.ServiceChecks("web", RACK),
    q.ChecksInState("any"),
    q.ChecksInState("critical"),
    q.Filtered(q.ChecksInState("any"), 'Status == "passing"'),
    q.DumpServices(),
    q.KindInstances("terminating-gateway"),
    q.ListKeys(""),
    q.ListKeys("app/"),
    q.Filtered(q.ListKeys("app/"), "Flags == 1"),
    q.NameKeys("app"),
)


def a_question(rng):
    return q.WithToken(rng.choice(QUESTIONS), rng.choice(SECRETS), SETTINGS)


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
    return check(name, rng.choice(("c", "C", "d")) + instance, service_id=instance, status=status)


def a_registration(rng):
    name, instance = rng.choice(NODES), a_service(rng) if rng.random() < 0.6 else None
    host = node(name, address=f"10.0.0.{rng.randrange(2)}", meta={"rack": rng.choice("12")})
    owners = rng.choices(("", instance.id if instance else rng.choice(IDS)), k=rng.randrange(3))
    checks = tuple(a_check(rng, name, owner) for owner in owners)
    return c.RegisterEntity(host, instance, checks, skip_node_update=rng.random() < 0.7)


def a_deregistration(rng):
    what = rng.choice(({}, {"service_id": rng.choice(IDS)}, {"check_id": rng.choice(("c", "ci"))}))
    return c.DeregisterEntity(rng.choice(NODES), **what)


def a_key_change(rng):
    key = rng.choice(KEYS)
    written = c.SetKey(key, b"<%d>" % rng.randrange(3), flags=rng.randrange(2))
    return rng.choice((written, written, written, c.DeleteKey(key), c.DeleteTree(key[:-1])))


def a_transaction(rng):
    """Half of them fail at the last operation, and are rolled back."""
    operations = [
        c.ServiceOperation(rng.choice(("set", "delete")), rng.choice(NODES), a_service(rng)),
        c.KeyOperation(rng.choice(("set", "delete")), rng.choice(KEYS)),
        c.KeyOperation(rng.choice(("get", "get-tree")), "missing"),
    ]
    return c.ApplyOperations(tuple(operations))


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
        return c.DeleteConfigEntry(entries.KIND_OF[type(entry)], entry.name)
    return c.SetConfigEntry(entry)


def a_policy(rng, number):
    return c.SetPolicy(policy(number, rules="\n".join(rng.sample(RULES, rng.randrange(2, 8)))))


def a_token(rng, number):
    identities = (ServiceIdentity(service_name=f"s{number}"),) if rng.random() < 0.3 else ()
    links = (Link(id=uid(rng.randrange(1, 4))),)
    return c.SetToken(token(number, policies=links, service_identities=identities))


def an_acl_change(rng):
    number = rng.choice(TOKENS)
    changes = (a_policy(rng, number), a_token(rng, number), a_token(rng, number))
    changes = [replace(each, exists=rng.random() < 0.7) for each in changes]
    return rng.choice((*changes, *changes, c.DeleteToken(uid(number))))


def first_commands(rng):
    return [
        c.InitializeACL(),
        *(make(rng, number) for make in (a_policy, a_token) for number in TOKENS),
        *(make(rng) for make in (a_registration, a_key_change) for _ in range(15)),
    ]


def a_command(rng):
    makers = (a_registration, a_deregistration, a_key_change, a_transaction, an_entry_change)
    return rng.choices((*makers, an_acl_change), (10, 2, 4, 2, 2, 2))[0](rng)


def restore_commands(frames):
    return [c.BeginRestore("r"), c.StageRestore("r", 0, frames), c.CompleteRestore("r", 1)]


def saved(state):
    return b"".join(state.snapshot().frames())


def fresh(state, question):
    """The answer from the query's handler, or the type of its error."""
    try:
        return evaluate(state, question, AnswerCache(state))
    except RegistryError as error:
        return type(error)
