"""The worst inputs of the HTTP API, for ``bench.worst_inputs``.

Every route gets the longest path and query, and every route with a body gets the JSON that is
slowest to refuse. The cases that write then send the most that is accepted, and read it back.
"""

from __future__ import annotations

import base64
import gzip
import http.client
import json
import socket
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import cache, partial
from itertools import count
from random import Random
from typing import Any
from urllib.parse import quote

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from bench.stalls import TOKEN, Case, Trial
from lictor.raft.config import RaftConfig
from lictor.registry.http.api.agent.bodies import MAX_AGENT_BODY
from lictor.registry.http.api.table import GROUPS
from lictor.registry.http.routing.routes import Route
from lictor.registry.limits import input_limits as limits

Send = Callable[[Trial, int], None]

ROUTES = {f"{row.method} {row.path}": row for group in GROUPS for row in group.rows}
CASES: list[Case] = []

TIMEOUT = 120.0
UUID = "00000000-1111-2222-3333-444444444444"
STREAMS = ("/v1/agent/monitor", "/v1/agent/metrics/stream", "/v1/lictor/stream")
BODY = limits.BODY.maximum - 1000
VALUES = limits.JSON_VALUES.maximum - 100
QUERY = limits.MIB - 1000

_numbers = count()


def unique() -> str:
    """A name that nothing has had: no cache knows what is made of it."""
    return f"w{next(_numbers)}"


def case(name: str, limit: int, *routes: str, **options: Any) -> Callable[[Send], Send]:
    def add(send: Send) -> Send:
        CASES.append(Case(name, limit, send, routes=routes, **options))
        return send

    return add


def ask(
    trial: Trial,
    request: str,
    body: object = None,
    *,
    expect: int | None = 200,
    headers: Iterable[tuple[str, str]] = (),
    token: str | None = None,
) -> Any:
    """Send and measure ``request``, such as ``GET /v1/kv/a``, as a Go client would.

    With the management token the status must be ``expect``: an input that is refused too early
    measures nothing. Returns the JSON of a small successful answer, else ``{}``.
    """
    method, _, target = request.partition(" ")
    payload = body if isinstance(body, bytes | None) else json.dumps(body).encode()
    sent = {"Accept-Encoding": "gzip", "X-Consul-Token": token or trial.token, **dict(headers)}
    connection = http.client.HTTPConnection("127.0.0.1", trial.leader.ports.http, timeout=TIMEOUT)
    with trial.measuring(request[:60]):
        try:
            with suppress(ConnectionError):  # refused before all was sent
                connection.request(method, target, payload, sent)
            response = connection.getresponse()
            content = b"" if target.startswith(STREAMS) else response.read()
        except http.client.LineTooLong:  # a header repeats the path
            return {}
        finally:
            connection.close()
    if response.getheader("Content-Encoding") == "gzip":
        content = gzip.decompress(content)
    is_wrong = trial.token and expect is not None and response.status != expect
    if (is_wrong or content == b"internal error") and not trial.problem:
        trial.problem = f"{request[:50]} is {response.status} {content[:150]!r}"
    is_object = response.status == 200 and content[:1] == b"{" and len(content) < 4 * limits.MIB
    return json.loads(content) if is_object and "/kv/" not in target else {}


def stream(trial: Trial, step: str, message: bytes) -> None:
    """Send and measure raw bytes whose last request closes the connection."""
    address = ("127.0.0.1", trial.leader.ports.http)

    def write() -> None:
        with suppress(OSError):  # refused before all was sent
            connection.sendall(message)

    with trial.measuring(step), socket.create_connection(address, TIMEOUT) as connection:
        writer = threading.Thread(target=write)
        writer.start()
        with suppress(ConnectionError):
            while connection.recv(1 << 20):
                pass
        writer.join()


def head(trial: Trial, request: str, *lines: str) -> bytes:
    fields = (f"{request} HTTP/1.1", "Host: a", f"X-Consul-Token: {trial.token}", *lines)
    return "\r\n".join((*fields, "", "")).encode()


def noise(size: int) -> str:
    """Text that does not compress."""
    return base64.b32encode(Random(unique()).randbytes(size * 5 // 8)).decode()[:size].lower()


def names(amount: int, prefix: str = "n") -> list[str]:
    return [f"{prefix}{number}" for number in range(amount)]


# -- every route: path and query ------------------------------------------------------------------

HARMLESS = {"/v1/operator/raft/transfer-leader": "id=nobody&"}
"""What keeps a request from doing what would end the measurement."""


def target_of(trial: Trial, route: Route, rest: str = "a") -> str:
    if route.path == "/v1/agent/join/{address}":  # no name is looked up, no other host is called
        rest = f"127.0.0.1:{trial.leader.ports.serf_lan}"
    base, _, name = route.path.partition("{")
    return f"{route.method} {base}{rest + name.partition('}')[2] if name else ''}"


_parameters: dict[str, list[str]] = {}


def parameters_of(trial: Trial, route: Route) -> list[str]:
    """The query parameters that the agent's OpenAPI document gives ``route``."""
    if not _parameters:
        document = trial.leader.get("/v1/lictor/openapi.json")
        shared = document["components"].get("parameters", {})
        for path, methods in document["paths"].items():
            for method, operation in methods.items():
                found = (
                    shared[each["$ref"].rpartition("/")[2]] if "$ref" in each else each
                    for each in operation.get("parameters", ())
                )
                in_query = [each["name"] for each in found if each["in"] == "query"]
                _parameters[f"{method.upper()} {path}"] = in_query
    return _parameters.get(f"{route.method} {route.path}", [])


def longest_url(route: Route, trial: Trial, size: int) -> None:
    send = partial(ask, trial, expect=None)
    start = f"{target_of(trial, route)}?{HARMLESS.get(route.path, '')}"
    if "{" in route.path:
        send(target_of(trial, route, "a/" * (size * limits.PATH.maximum // QUERY // 2 - 50) + "a"))
    many = names(size * limits.QUERY_PARAMETERS.maximum // QUERY // 2 - 2)
    send(start + "&".join(f"tag={name}&node-meta={name}:a" for name in many))
    for name in parameters_of(trial, route):
        if name not in {"dc", "token", "index", "wait", "max_stale", "stale", "consistent"}:
            send(f"{start}{name}={'1' * size}")


for key, row in ROUTES.items():
    callers = ("",) if row.path == "/v1/agent/leave" else ("", TOKEN)
    covers = (key,) if row.method in {"GET", "DELETE"} and "keyring" not in key else ()
    CASES.append(Case(f"URL: {key}", QUERY, partial(longest_url, row), callers, covers))

WITHOUT_BODY = (
    "PUT /v1/lictor/federation/promote",
    "PUT /v1/lictor/migration/abort",
    "PUT /v1/lictor/migration/accept",
    "PUT /v1/lictor/mesh-root/retire",
    "PUT /v1/lictor/mesh-root/rotate",
    "PUT /v1/lictor/operator/raft/admit/{name}",
    "PUT /v1/lictor/rollback/config/{entry}",
    "PUT /v1/lictor/rollback/kv/{key}",
    "PUT /v1/lictor/undelete/kv/{key}",
    "GET /v1/operator/keyring",
    "POST /v1/acl/logout",
    "POST /v1/operator/raft/transfer-leader",
    "PUT /v1/agent/check/deregister/{check}",
    "PUT /v1/agent/check/fail/{check}",
    "PUT /v1/agent/check/pass/{check}",
    "PUT /v1/agent/check/warn/{check}",
    "PUT /v1/agent/force-leave/{node}",
    "PUT /v1/agent/join/{address}",
    "PUT /v1/agent/leave",
    "PUT /v1/agent/maintenance",
    "PUT /v1/agent/reload",
    "PUT /v1/agent/service/deregister/{service}",
    "PUT /v1/agent/service/maintenance/{service}",
    "PUT /v1/operator/raft/transfer-leader",
    "PUT /v1/session/destroy/{session}",
    "PUT /v1/session/renew/{session}",
)
"""Routes, besides those of GET and DELETE, whose worst input is their URL."""


# -- HTTP itself ----------------------------------------------------------------------------------


@case("HTTP: escapes, dots and options in the URL", QUERY)
def odd_urls(trial: Trial, size: int) -> None:
    path = size * limits.PATH.maximum // QUERY - 100
    ask(trial, f"GET /v1/kv/a?x={'%C3%A9' * (size // 6)}", expect=404)
    ask(trial, f"GET /v1/kv/{'%C3%A9' * (path // 6)}", expect=404)
    moved = f"GET /v1/kv/{'./%22' * (path // 5)}?{'&' * (size // 2)}"
    stream(trial, "redirect", head(trial, moved, "Connection: close"))
    for name in ("dc", "token", "index", "wait", "max_stale"):
        ask(trial, f"GET /v1/kv/a?{name}={'1s' * (size // 2)}", expect=None)
    letters = f"GET /v1/kv/a?x={'éa' * (size // 3)}"
    stream(trial, "letters", head(trial, letters, "Connection: close"))


@case("HTTP: headers", QUERY)
def headers(trial: Trial, size: int) -> None:
    for name in ("Accept-Encoding", "Cache-Control", "Authorization", "Connection", "Cookie"):
        ask(trial, "GET /v1/catalog/nodes", headers=[(name, "a," * (size // 2))], expect=None)
    request, lines = "GET /v1/status/leader", size * 4000 // QUERY
    stream(trial, "lines", head(trial, request, *["a:"] * (size // 4), "Connection: close"))
    folded = [" " + "a" * 250] * lines
    stream(trial, "folded", head(trial, request, "A: a", *folded, "Connection: close"))


@case("HTTP: chunks of one byte", limits.KV_VALUE.maximum)
def tiny_chunks(trial: Trial, size: int) -> None:
    for request in ("PUT /v1/kv/chunks", "POST /v1/acl/login", "GET /v1/status/leader"):
        start = head(trial, request, "Transfer-Encoding: chunked", "Connection: close")
        stream(trial, request, start + b"1\r\n \r\n" * size + b"0\r\n\r\n")


@case("HTTP: pipelined requests", 5000)
def pipelined(trial: Trial, size: int) -> None:
    last = head(trial, "GET /v1/status/leader", "Connection: close")
    stream(trial, "reads", head(trial, "GET /v1/kv/a") * size + last)
    stream(trial, "unknown paths", b"GET /a HTTP/1.1\r\nHost:a\r\n\r\n" * size + last)


@cache
def zeros(size: int) -> bytes:
    return gzip.compress(bytes(size), 1)


@case(
    "HTTP: gzip of zeros as a body and as a snapshot",
    256 * limits.MIB,
    "PUT /v1/snapshot",
    "PUT /v1/lictor/snapshot/dry-run",
)
def compressed(trial: Trial, size: int) -> None:
    ask(
        trial, "POST /v1/acl/login", zeros(size), headers=[("Content-Encoding", "gzip")], expect=400
    )
    ask(trial, "PUT /v1/snapshot", zeros(size), expect=500)
    ask(trial, "PUT /v1/lictor/snapshot/dry-run", zeros(size), expect=500)


# -- JSON that is slow to refuse ------------------------------------------------------------------

JSON_FIELDS = {
    "DELETE /v1/operator/keyring": "Key",
    "POST /v1/acl/login": "AuthMethod",
    "POST /v1/acl/templated-policy/preview/{name}": "Name",
    "POST /v1/agent/connect/authorize": "ClientCertURI",
    "POST /v1/connect/intentions": "Description",
    "POST /v1/discovery-chain/{service}": "OverrideProtocol",
    "POST /v1/internal/acl/authorize": "[Segment",
    "PUT /v1/internal/service-virtual-ip": "ServiceName",
    "POST /v1/lictor/acl/dry-run": "Writes",
    "POST /v1/lictor/apply/claims": "Inventory",
    "POST /v1/lictor/apply/dry-run": "Delete",
    "POST /v1/lictor/federation/plan": "Keep",
    "PUT /v1/lictor/federation/join": "Keep",
    "PUT /v1/lictor/migration/finish": "Force",
    "PUT /v1/lictor/migration/plan": "Token",
    "PUT /v1/lictor/migration/start": "Token",
    "POST /v1/lictor/intentions/plan": "Kind",
    "POST /v1/operator/keyring": "Key",
    "POST /v1/query": "Session",
    "PUT /v1/acl/auth-method": "Type",
    "PUT /v1/acl/auth-method/{name}": "Type",
    "PUT /v1/acl/binding-rule": "Selector",
    "PUT /v1/acl/binding-rule/{id}": "Selector",
    "PUT /v1/acl/bootstrap": "BootstrapSecret",
    "PUT /v1/acl/policy": "Rules",
    "PUT /v1/acl/policy/{id}": "Rules",
    "PUT /v1/acl/role": "Description",
    "PUT /v1/acl/role/{id}": "Description",
    "PUT /v1/acl/token": "SecretID",
    "PUT /v1/acl/token/{accessor}": "SecretID",
    "PUT /v1/acl/token/{accessor}/clone": "Description",
    "PUT /v1/agent/check/register": "Status",
    "PUT /v1/agent/check/update/{check}": "Status",
    "PUT /v1/agent/service/register": "Kind",
    "PUT /v1/agent/token/{kind}": "Token",
    "PUT /v1/catalog/deregister": "Node",
    "PUT /v1/catalog/register": "Node",
    "PUT /v1/config": "Kind",
    "PUT /v1/connect/ca/configuration": "Provider",
    "PUT /v1/connect/intentions/exact": "Action",
    "PUT /v1/connect/intentions/{id}": "Action",
    "PUT /v1/coordinate/update": "Segment",
    "PUT /v1/lictor/agent/service/{service}": "AddTags",
    "PUT /v1/lictor/catalog/service/{service}": "AddTags",
    "PUT /v1/lictor/maintenance": "Reason",
    "PUT /v1/lictor/flows": "[Path",
    "POST /v1/lictor/invitations": "Name",
    "PUT /v1/lictor/hosts/adopt": "RootCertificate",
    "PUT /v1/lictor/rotation": "Secret",
    "PUT /v1/lictor/operator/format": "Hold",
    "PUT /v1/lictor/listeners": "Service",
    "PUT /v1/lictor/proxies": "Service",
    "PUT /v1/lictor/proxies/taps": "Service",
    "PUT /v1/operator/autopilot/configuration": "LastContactThreshold",
    "PUT /v1/operator/keyring": "Key",
    "PUT /v1/query/{query}": "Session",
    "PUT /v1/session/create": "Behavior",
    "PUT /v1/txn": "[KV",
}
"""Routes that take JSON, each with a field of its body; after ``[`` if the body is a list."""

SMALL_BODIES = {
    "/v1/agent/check/register": MAX_AGENT_BODY,
    "/v1/agent/connect/authorize": MAX_AGENT_BODY,
    "/v1/agent/service/register": MAX_AGENT_BODY,
    "/v1/lictor/agent/service/{service}": MAX_AGENT_BODY,
    "/v1/lictor/catalog/service/{service}": MAX_AGENT_BODY,
    "/v1/query": limits.PREPARED_QUERY.maximum,
    "/v1/txn": limits.TXN_BODY.maximum,
}
"""The paths whose bodies have a lower limit, in bytes."""


def slowest_json(route: Route, field: str, trial: Trial, size: int) -> None:
    """``size`` is in thousandths of the limits."""
    limit_bytes = SMALL_BODIES.get(route.path.removesuffix("/{query}"), limits.BODY.maximum)
    capacity = (limit_bytes - 100) * size // 1000
    values = min(VALUES * size // 1000, capacity // 3)
    name = json.dumps(field.removeprefix("[")).encode()
    repeats = min(values, capacity // (len(name) + 4))
    request = target_of(trial, route, UUID if "templated" not in route.path else "builtin/node")
    request += "?source=a&destination=b" if route.path.endswith("/exact") else ""
    request += "?node=a" if route.path.startswith("/v1/lictor/catalog/service/") else ""
    for body in (
        b'{"x":[' + b"{}," * (capacity // 3) + b"{}]}",
        b'{"x":[' + b"{}," * (values - 5) + b"{}]",
        b"{" + (name + b':"",') * (repeats - 5) + b'"x":[]}',
        b"{" + name + b':"' + b"\\u00e9a," * (capacity // 8) + b'"}',
    ):
        ask(trial, request, b"[%b]" % body if field[0] == "[" else body, expect=None)


for key, field in JSON_FIELDS.items():
    send = partial(slowest_json, ROUTES[key], field)
    CASES.append(Case(f"JSON: {key}", 1000, send, routes=(key,)))


@case("JSON: nesting, numbers, surrogates, bad bytes", BODY)
def odd_json(trial: Trial, size: int) -> None:
    for value in (
        b"[" * size,
        b"1" * size,
        b"0." + b"1" * size,
        b'"' + b"\\ud800" * (size // 6) + b'"',
        b'"' + b"\\\\" * (size // 2) + b'"',
        b'"' * size,
        b'"' + b"\xff" * size + b'"',
        b" " * size,
        b"[" + (b"[" * 190 + b"]" * 190 + b",") * (size * VALUES // BODY // 192) + b"1]",
    ):
        ask(trial, "POST /v1/acl/login", b'{"BearerToken":%b}' % value, expect=None)
        ask(trial, "PUT /v1/session/create", b'{"LockDelay":%b,"Node":""}' % value, expect=None)
    ask(trial, "POST /v1/acl/login", b'{"%b":1}' % noise(size).encode(), expect=400)


# -- keys, events, transactions -------------------------------------------------------------------


@case(
    "KV value, event payload",
    limits.KV_VALUE.maximum,
    "PUT /v1/kv/{key}",
    "PUT /v1/event/fire/{name}",
)
def values(trial: Trial, size: int) -> None:
    ask(trial, "PUT /v1/kv/value", noise(size).encode())
    ask(trial, "GET /v1/kv/value")
    ask(trial, "PUT /v1/event/fire/a", noise(size * 16).encode(), expect=None)


@case("YAML of a key", limits.KV_VALUE.maximum, "POST /v1/lictor/kv/yaml/{key}")
def yaml_values(trial: Trial, size: int) -> None:
    for value in (
        b"[" * 190 + b"a," * (size // 2 - 100),
        b"- " * (size // 2),
        b"- &a\n" * (size // 5),
    ):
        ask(trial, "POST /v1/lictor/kv/yaml/value", value, expect=None)


@case("transaction: services with many tags", limits.TXN_BODY.maximum)
def transaction(trial: Trial, size: int) -> None:
    node = unique()
    tags = names(size // limits.TXN_OPERATIONS.maximum // 9)
    steps = [{"Node": {"Verb": "set", "Node": {"Node": node, "Address": "192.0.2.1"}}}]
    for name in names(limits.TXN_OPERATIONS.maximum - 1):
        service = {"ID": name, "Service": node, "Tags": tags}
        steps.append({"Service": {"Verb": "set", "Node": node, "Service": service}})
    ask(trial, "PUT /v1/txn", steps)
    read_catalog(trial, node)


@case("transaction: one large value read by every operation", limits.KV_VALUE.maximum)
def repeated_reads(trial: Trial, size: int) -> None:
    ask(trial, "PUT /v1/kv/value", noise(size).encode())
    read = {"KV": {"Verb": "get", "Key": "value"}}
    ask(trial, "PUT /v1/txn", [read] * limits.TXN_OPERATIONS.maximum)


# -- the catalog ----------------------------------------------------------------------------------


def register(trial: Trial, name: str, service: dict[str, Any], **more: Any) -> None:
    body = {"Node": name, "Address": "192.0.2.1", "Service": {"Service": name, **service}, **more}
    ask(trial, "PUT /v1/catalog/register", body)


def read_catalog(trial: Trial, name: str) -> None:
    """Read the node and the service called ``name``, and deregister them."""
    for path in ("health/service", "catalog/service", "catalog/node", "internal/ui/node"):
        ask(trial, f"GET /v1/{path}/{name}")
    for path in ("catalog/services", "health/state/any", "internal/ui/services"):
        ask(trial, f"GET /v1/{path}")
    ask(trial, "PUT /v1/catalog/deregister", {"Node": name})


@case("catalog: checks, and a session on them", limits.CHECKS.maximum)
def catalog_checks(trial: Trial, size: int) -> None:
    name, ids = unique(), names(size)
    check = {"ServiceID": name, "Status": "passing", "Definition": {"Interval": "1s"}}
    checks = [{"CheckID": id_, "Output": noise(1000), **check} for id_ in ids]
    register(trial, name, {"Tags": names(500)}, Checks=checks)
    ask(trial, "PUT /v1/session/create", {"Node": name, "NodeChecks": ids, "Checks": ids})
    ask(trial, "GET /v1/session/list")
    read_catalog(trial, name)


@case("catalog: tags and metadata", limits.ITEMS.maximum)
def catalog_tags(trial: Trial, size: int) -> None:
    name, pairs = unique(), dict.fromkeys(names(size), "a")
    addresses = {key: {"Address": "192.0.2.1"} for key in pairs}
    service = {"Tags": names(size), "TaggedAddresses": addresses}
    register(trial, name, service, NodeMeta=pairs, TaggedAddresses=pairs)
    tag_names = names(size)[-size * 1999 // limits.ITEMS.maximum :]
    for path in ("health", "catalog"):
        ask(trial, f"GET /v1/{path}/service/{name}?" + "&".join(f"tag={tag}" for tag in tag_names))
    read_catalog(trial, name)


@case("catalog: one long text", RaftConfig().max_entry_bytes - 2000)
def catalog_text(trial: Trial, size: int) -> None:
    name = unique()
    register(trial, name, {}, Check={"CheckID": "a", "ServiceID": name, "Output": noise(size)})
    read_catalog(trial, name)


def at_agent(trial: Trial, service: dict[str, Any]) -> None:
    name = unique()
    ask(trial, "PUT /v1/agent/service/register", {"Name": name, "Port": 1, **service})
    for path in (
        f"agent/service/{name}",
        "agent/services",
        "agent/checks",
        f"health/connect/{name}",
    ):
        ask(trial, f"GET /v1/{path}")
    ask(trial, f"PUT /v1/agent/service/deregister/{name}")


@case("agent: checks", limits.CHECKS.maximum)
def agent_checks(trial: Trial, size: int) -> None:
    at_agent(trial, {"Checks": [{"TTL": "1h"}] * size})


@case("agent: tags", limits.ITEMS.maximum)
def agent_tags(trial: Trial, size: int) -> None:
    at_agent(trial, {"Tags": names(size)})


@case("agent: upstreams", limits.UPSTREAMS.maximum)
def agent_upstreams(trial: Trial, size: int) -> None:
    upstreams = [{"DestinationName": f"n{at}", "LocalBindPort": at + 1} for at in range(size)]
    proxy = {"DestinationServiceName": "a", "Upstreams": upstreams}
    at_agent(trial, {"Kind": "connect-proxy", "Proxy": proxy})


@case("agent: opaque proxy configuration", MAX_AGENT_BODY - 1000)
def agent_config(trial: Trial, size: int) -> None:
    proxy = {"DestinationServiceName": "a", "Config": {"a": [{"a": 1.5}] * (size // 12)}}
    at_agent(trial, {"Kind": "connect-proxy", "Proxy": proxy})


# -- expressions ----------------------------------------------------------------------------------


@case("filter: terms, nesting, regular expressions", limits.FILTER.maximum)
def filters(trial: Trial, size: int) -> None:
    classes = "(?i)" + "\\pL{5}" * (size * limits.UNICODE_CLASSES.maximum // limits.FILTER.maximum)
    ask(trial, f"GET /v1/catalog/nodes?filter={quote(f'Node matches `{classes}`')}", expect=None)
    depth = size * (limits.FILTER_DEPTH.maximum - 1) // limits.FILTER.maximum
    for term in (
        "Node==a",
        "(" * depth + "Node==a" + ")" * depth,
        'Node matches "(a|b){99}%d"',
        "Node matches `\\pL{9}%d`",
    ):
        terms = (term.replace("%d", str(next(_numbers))) for _ in range(size // (len(term) + 9)))
        ask(trial, f"GET /v1/catalog/nodes?filter={quote(' or '.join(terms))}", expect=None)
    for text in (
        "not " * (size // 4),
        "(" * size,
        "Node matches `" + "\\pL" * (size // 3 - 9) + "`",
    ):
        ask(trial, f"GET /v1/catalog/nodes?filter={quote(text)}", expect=None)


@case("prepared query: template and regular expression", limits.PREPARED_QUERY.maximum - 1000)
def templates(trial: Trial, size: int) -> None:
    for regexp, text in (
        ("", "${1" + "+1" * (size // 2) + "}"),
        ("", "${name.full}" * (size // 12)),
        ("(a?)" * (size // 40), "${match(1)}" * (size // 22)),
    ):
        name = unique()
        template = {"Type": "name_prefix_match", "Regexp": regexp}
        body = {"Name": name, "Template": template, "Service": {"Service": "a", "Tags": [text]}}
        made = ask(trial, "POST /v1/query", body).get("ID", UUID)
        for verb in ("execute", "explain"):
            ask(trial, f"GET /v1/query/{name}{'a' * 1000}/{verb}")
        ask(trial, f"DELETE /v1/query/{made}")


# -- ACLs -----------------------------------------------------------------------------------------


def use_token(trial: Trial, token: dict[str, Any]) -> None:
    """Make a token, use it for the first time, read it and delete it."""
    made = ask(trial, "PUT /v1/acl/token", token)
    ask(trial, "GET /v1/catalog/services", token=made.get("SecretID"))
    ask(trial, "GET /v1/acl/tokens")
    ask(trial, f"DELETE /v1/acl/token/{made.get('AccessorID', UUID)}")


def use_policy(trial: Trial, rules: str) -> None:
    """Write a policy at a follower, so that the leader has to read it at its first use."""
    ask(trial, "PUT /v1/acl/policy", {"Name": (name := unique()), "Rules": rules + " "})
    if trial.token:
        body = json.dumps({"Name": (name := unique()), "Rules": rules})
        trial.follower.request("PUT", f"/v1/acl/policy?token={TOKEN}", body, timeout=TIMEOUT)
    use_token(trial, {"Policies": [{"Name": name}]})


@case("policy: usual rules in HCL and JSON", limits.RULES.maximum - 100)
def usual_rules(trial: Trial, size: int) -> None:
    use_policy(trial, "".join(f'key "{at}"{{policy="read"}}\n' for at in range(size // 27)))
    rules = {name: {"policy": "read"} for name in names(size // 30)}
    use_policy(trial, json.dumps({"service": rules}))


@case("policy: other syntax", limits.RULE_TOKENS.maximum - 100)
def other_rules(trial: Trial, size: int) -> None:
    use_policy(trial, f"{unique()}=[{'1,' * (size // 2)}]")
    use_policy(trial, "".join(f"a=<<A{at}\nA{at}\n" for at in range(size // 3)))
    use_policy(trial, unique() + '="' + "\\u00e9" * size + '"')
    use_policy(trial, json.dumps({unique(): [1] * (size // 2)}))


@case("token and role: links and identities", limits.LINKS.maximum)
def identities(trial: Trial, size: int) -> None:
    name = unique()
    services = names(size, f"{name}n")
    nodes = services[: size * limits.IDENTITIES.maximum // limits.LINKS.maximum]
    grants = {
        "Policies": [{"Name": "global-management"}] * size,
        "ServiceIdentities": [{"ServiceName": each} for each in services],
        "NodeIdentities": [{"NodeName": each, "Datacenter": "dc1"} for each in nodes],
        "TemplatedPolicies": [
            {"TemplateName": "builtin/service", "TemplateVariables": {"Name": each}}
            for each in nodes
        ],
    }
    role = ask(trial, "PUT /v1/acl/role", {"Name": name, **grants}).get("ID", UUID)
    use_token(trial, {"Roles": [{"Name": name}] * size, **grants})
    ask(trial, f"DELETE /v1/acl/role/{role}")


@case("token: the datacenters of one identity", VALUES // 3)
def datacenters(trial: Trial, size: int) -> None:
    each = [{"ServiceName": "a", "Datacenters": names(60, f"d{at}-")} for at in range(size // 66)]
    use_token(trial, {"ServiceIdentities": each})


@case("auth method, binding rule, login", limits.FILTER.maximum)
def logins(trial: Trial, size: int) -> None:
    name, key = unique(), ec.generate_private_key(ec.SECP256R1()).public_key()
    pem = key.public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    ).decode()
    mappings = {each: each for each in names(size)}
    config = {"JWTValidationPubKeys": [pem] * (size // 32), "ClaimMappings": mappings}
    ask(trial, "PUT /v1/acl/auth-method", {"Name": name, "Type": "jwt", "Config": config})
    selector = " or ".join(["value.n1==a"] * (size // 16))
    rule = {"AuthMethod": name, "Selector": selector, "BindType": "service"}
    ask(trial, "PUT /v1/acl/binding-rule", {**rule, "BindName": "${value.n1}" * (size // 200)})
    login = {"AuthMethod": name, "BearerToken": "a.a." + "a" * size * 7, "Meta": mappings}
    ask(trial, "POST /v1/acl/login", login, expect=None)
    ask(trial, f"DELETE /v1/acl/auth-method/{name}")


# -- the mesh -------------------------------------------------------------------------------------


def write_entry(trial: Trial, kind: str, name: str, expect: int = 200, **fields: Any) -> None:
    ask(trial, "PUT /v1/config", {"Kind": kind, "Name": name, **fields}, expect=expect)
    if expect == 200:
        ask(trial, f"GET /v1/config/{kind}/{name}")


def delete_entries(trial: Trial, *entries: str) -> None:
    for entry in entries:
        ask(trial, f"DELETE /v1/config/{entry}")


def speak_http(trial: Trial, **config: Any) -> None:
    write_entry(trial, "proxy-defaults", "global", Config={"protocol": "http", **config})


@case("intentions: sources", limits.SOURCES.maximum)
def intention_sources(trial: Trial, size: int) -> None:
    name = unique()
    sources = [{"Name": each, "Action": "allow"} for each in names(size)]
    write_entry(trial, "service-intentions", name, Sources=sources)
    ends = f"source=n1&destination={name}"
    for path in ("", f"/exact?{ends}", f"/check?{ends}", f"/match?by=destination&name={name}"):
        ask(trial, f"GET /v1/connect/intentions{path}")
    many = "&".join(f"name={each}" for each in names(size // 11))
    ask(trial, f"GET /v1/connect/intentions/match?by=source&{many}")
    ask(trial, f"GET /v1/lictor/intentions/explain?{ends}")
    ask(trial, f"PUT /v1/connect/intentions/exact?{ends}", {"Action": "deny"})
    uri = "spiffe://a.consul/ns/default/dc/dc1/svc/n1"
    ask(trial, "POST /v1/agent/connect/authorize", {"Target": name, "ClientCertURI": uri})
    flow = {"Destination": name, "Protocol": "tcp", "Allowed": True, "Count": 1}
    seen = {"FirstSeen": 1_700_000_000, "LastSeen": 1_700_000_000}
    flows = [{"Source": each, **flow, **seen} for each in names(size // 5)]
    ask(trial, "PUT /v1/lictor/flows", flows)
    draft = {"Kind": "service-intentions", "Name": name, "Sources": sources}
    ask(trial, "POST /v1/lictor/intentions/plan", draft)
    ask(trial, "POST /v1/lictor/apply/dry-run", {"Entries": [draft]})
    delete_entries(trial, f"service-intentions/{name}")


@case("intentions: a wildcard matched for many names", limits.SOURCES.maximum)
def wildcard_match(trial: Trial, size: int) -> None:
    sources = [{"Name": each, "Action": "allow"} for each in names(size)]
    write_entry(trial, "service-intentions", "*", Sources=sources)
    many = "&".join(f"name={each}" for each in names(1999))
    ask(trial, f"GET /v1/connect/intentions/match?by=destination&{many}", expect=413)
    delete_entries(trial, "service-intentions/*")


@case("intentions: permissions with regular expressions", limits.ITEMS.maximum)
def intention_permissions(trial: Trial, size: int) -> None:
    name = unique()
    rules = [{"Action": "allow", "HTTP": {"PathRegex": f"/{unique()}/.*"}} for _ in range(size)]
    ends = f"source=a&destination={name}"
    write_entry(trial, "service-intentions", name, Sources=[{"Name": "a", "Permissions": rules}])
    ask(trial, f"PUT /v1/connect/intentions/exact?{ends}", {"Permissions": rules})
    ask(trial, f"GET /v1/lictor/intentions/explain?{ends}&path=/a")
    delete_entries(trial, f"service-intentions/{name}")


@case("config: routes, with many proxy defaults", limits.ROUTES.maximum)
def routes(trial: Trial, size: int) -> None:
    name = unique()
    speak_http(trial, **dict.fromkeys(names(size // 9), 1))
    each = [
        {"Match": {"HTTP": {"PathPrefix": f"/{to}"}}, "Destination": {"Service": to}}
        for to in names(size)
    ]
    write_entry(trial, "service-router", name, Routes=each)
    ask(trial, f"GET /v1/discovery-chain/{name}")
    listener = {"Protocol": "http", "Services": [{"Name": name}]}
    listeners = [{"Port": port + 1, **listener} for port in range(size)]
    write_entry(trial, "ingress-gateway", name, Listeners=listeners)
    delete_entries(trial, f"ingress-gateway/{name}", f"service-router/{name}")


@case("config: splitters below a splitter", limits.ROUTES.maximum)
def splits(trial: Trial, size: int) -> None:
    def legs(services: list[str]) -> list[dict[str, Any]]:
        return [{"Service": to, "Weight": 0 if at else 100} for at, to in enumerate(services)]

    name = unique()
    speak_http(trial)
    write_entry(trial, "service-splitter", name, Splits=legs(names(size)))
    ask(trial, f"GET /v1/discovery-chain/{name}")
    # each leg leads to the same splitter, whose legs would be copied for every one
    above = [{**leg, "Service": name, "Namespace": leg["Service"]} for leg in legs(names(size))]
    write_entry(trial, "service-splitter", "above", expect=500, Splits=above)
    delete_entries(trial, f"service-splitter/{name}")


@case("config: subsets and failover", limits.ITEMS.maximum - 100)
def resolvers(trial: Trial, size: int) -> None:
    name = unique()
    subsets = {each: {"Filter": f"Service.Meta.version == {each}"} for each in names(size)}
    failover = {"*": {"Datacenters": names(min(size, size * 2048 // 9900))}}
    write_entry(trial, "service-resolver", name, Subsets=subsets, Failover=failover)
    ask(trial, f"GET /v1/discovery-chain/{name}")
    delete_entries(trial, f"service-resolver/{name}")


@case("config: services of gateways", limits.GATEWAY_SERVICES.maximum)
def gateways(trial: Trial, size: int) -> None:
    services = [{"Name": each} for each in names(size)]
    speak_http(trial)
    for kind, fields in (
        ("ingress-gateway", {"Listeners": [{"Port": 1, "Protocol": "http", "Services": services}]}),
        ("terminating-gateway", {"Services": services}),
    ):
        write_entry(trial, kind, name := unique(), **fields)
        ask(trial, f"GET /v1/catalog/gateway-services/{name}")
        speak_http(trial, changed=name)
        delete_entries(trial, f"{kind}/{name}")
