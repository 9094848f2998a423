"""Generated changes give the handlers of every type of watch the same calls as at a real Consul.

Each watch runs three times at each agent: as a command, and in the configuration with a script and
with a URL. A change is one write, and the next waits until every handler has the current state, so
the number of calls does not depend on timing. ``SEED=7`` gives other changes.
"""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import threading
from base64 import b64encode
from collections import defaultdict
from contextlib import ExitStack, contextmanager
from difflib import unified_diff
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import groupby
from random import Random
from urllib.parse import quote

import pytest
from support import processes
from support.agent_pair import FIXED_NODE_ID, running
from support.differential import Masks
from support.polling import wait_for
from support.soak import SEED, SOAK
from support.todays_consul import as_in_1_8

from lictor.process.json_output import to_json

pytestmark = [pytest.mark.slow, pytest.mark.needs_consul]

CHANGES = 300 if SOAK else 40
HOOKS = 40
"""Each holds one of the 200 connections that an agent allows a client."""
KEYS = ("app/a b?c#d%é", "app/deep/x", "app/", "apple", "other")
VALUES = (b"", b"1", b"1", b"<&>", b"\xff\x00\n", "é\u2028".encode())
NODES = ("far-1", "far-2")
SERVICES = ("web", "db")

WATCHES = {
    "key": ({"type": "key", "key": KEYS[0]}, f"/v1/kv/{quote(KEYS[0])}"),
    "keyprefix": ({"type": "keyprefix", "prefix": "/app/"}, "/v1/kv/app/?recurse"),
    "services": ({"type": "services"}, "/v1/catalog/services"),
    "nodes": ({"type": "nodes"}, "/v1/catalog/nodes"),
    "service": ({"type": "service", "service": "web"}, "/v1/health/service/web"),
    "passing": (
        {"type": "service", "service": "web", "tag": "a", "passingonly": True},
        "/v1/health/service/web?tag=a&passing",
    ),
    "checks": ({"type": "checks"}, "/v1/health/state/any"),
    "critical": ({"type": "checks", "state": "critical"}, "/v1/health/state/critical"),
    "checks-of": ({"type": "checks", "service": "db"}, "/v1/health/checks/db"),
    "event": ({"type": "event"}, "/v1/event/list"),
    "deploy": ({"type": "event", "name": "deploy"}, "/v1/event/list?name=deploy"),
    "local": ({"type": "agent_service", "service_id": "local"}, "/v1/agent/service/local"),
}
"""The definition of each watch, and the path at which the test reads what the watch must reach."""


class Hooks(ThreadingHTTPServer):
    """Records the requests of HTTP handlers. ``/CODE/PATH`` redirects to ``/PATH``."""

    request_queue_size = 64

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Hook)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.requests = defaultdict(list)
        """The method, target, headers and body of each, by the last segment of the path."""


class _Hook(BaseHTTPRequestHandler):
    def respond(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        name = self.path.partition("?")[0].rpartition("/")[2]
        first, _, rest = self.path[1:].partition("/")
        requests = self.server.requests[name]
        requests.append((self.command, self.path, self.headers, body))
        self.send_response(int(first) if first.isdecimal() else (200, 500)[len(requests) % 2])
        self.send_header("Location", f"/{rest}")
        self.send_header("Content-Length", "0")
        self.end_headers()

    do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = respond  # noqa: N815

    def log_message(self, *_):
        """Stay quiet."""


class Side:
    """One agent with its handlers."""

    def __init__(self, make, directory, stack):
        directory.mkdir()
        self.directory, self.stack = directory, stack
        self.config = directory / "watches.json"
        self.config.write_text("{}")
        arguments = (FIXED_NODE_ID, f"-config-file={self.config}")
        self.agent = stack.enter_context(contextmanager(running)(make, directory, *arguments))
        self.hooks = stack.enter_context(Hooks())
        threading.Thread(target=self.hooks.serve_forever, args=(0.02,), daemon=True).start()
        stack.callback(self.hooks.shutdown)

    def configure(self, watches):
        self.config.write_text(json.dumps({"watches": watches}))
        return self.agent.request("PUT", "/v1/agent/reload").status

    def script(self, name):
        log = shlex.quote(str(self.directory / name))
        return f'[ -e {log} ] || env > {log}.env; {{ echo "$CONSUL_INDEX"; cat; }} >> {log}'

    def command(self, definition, *words):
        flags = [f"-{name}={value}" for name, value in definition.items()]
        return [*self.agent.command, "watch", f"-http-addr={self.agent.address}", *flags, *words]

    def start_command(self, name, definition):
        process = subprocess.Popen(
            self.command(definition, self.script(name)), stdin=subprocess.DEVNULL, env=os.environ
        )
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)

    def calls(self, handler):
        """The index and the input of each call so far."""
        if handler.endswith(".http"):
            requests = list(self.hooks.requests[handler])
            return [(headers["X-Consul-Index"], body) for _, _, headers, body in requests]
        log = self.directory / handler
        lines = log.read_bytes().split(b"\n")[:-1] if log.exists() else []
        return [(it.decode(), body + b"\n") for it, body in zip(lines[::2], lines[1::2])]  # noqa: B905

    def variables(self, handler):
        """The names of the variables that a script got and did not inherit."""
        lines = (self.directory / f"{handler}.env").read_text().splitlines()
        names = {line.partition("=")[0] for line in lines} - os.environ.keys()
        return {name for name in names if name.isidentifier() and not name.startswith("LICTOR_")}

    def wait_for_handlers(self):
        for name, (definition, path) in WATCHES.items():
            response = self.agent.request("GET", path)
            state = version(definition, response.json() if response.status == 200 else None)
            for handler in handlers(name):

                def has_state(handler=handler, definition=definition, state=state):
                    last = self.calls(handler)[-1:]
                    return last and version(definition, json.loads(last[0][1])) == state

                wait_for(f"{self.directory.name}: {state} at {handler}", has_state, interval=0.005)


@pytest.fixture(scope="module")
def sides(tmp_path_factory):
    directory = tmp_path_factory.mktemp("watches")
    with ExitStack() as stack:
        makers = (processes.lictor, processes.consul)
        yield [Side(make, directory / make.__name__, stack) for make in makers]


def handlers(name):
    kinds = ("script", "http") if name == "local" else ("script", "http", "command")
    return [f"{name}.{kind}" for kind in kinds]


def version(definition, value):
    """What identifies a state, both in the API's answer and in a handler's input."""
    match definition["type"]:
        case "event":
            return [event["ID"] for event in value[-1:]]
        case "services":
            return {name: sorted(tags) for name, tags in value.items()}
        case "agent_service":
            return value["ContentHash"]
    return sorted(_modify_indexes(value))


def _modify_indexes(value):
    if isinstance(value, dict):
        yield from [value["ModifyIndex"]] if "ModifyIndex" in value else ()
        value = list(value.values())
    for part in value if isinstance(value, list) else ():
        yield from _modify_indexes(part)


def service_fields(rng):
    fields = {
        "Tags": rng.choice([["a"], ["a", "b"], ["b", "a"], ["<é>"], []]),
        "Port": rng.choice([0, 80]),
        "Address": "10.1.0.1",
        "Meta": {"z": "1", "a": "<&>"},
        "Weights": {"Passing": 3, "Warning": 1},
        "EnableTagOverride": True,
        "TaggedAddresses": {"wan": {"Address": "10.2.0.1", "Port": 81}},
    }
    return {name: value for name, value in fields.items() if rng.random() < 0.7}


def registration(rng):
    node, service = rng.choice(NODES), rng.choice(SERVICES)
    body = {"Node": node, "Address": rng.choice(["10.0.0.1"] * 5 + ["10.0.0.2"])}
    if rng.random() < 0.2:
        body |= {"NodeMeta": {"rack": "r1", "a": ""}, "TaggedAddresses": {"wan": "10.3.0.1"}}
    check = {"CheckID": "disk", "Name": "a <check>", "Output": rng.choice(["", "é\n"])}
    check["Status"] = rng.choice(["passing", "passing", "warning", "critical"])
    if rng.random() < 0.3:
        check["Definition"] = rng.choice(
            [
                {"TCP": "db.test:1", "Interval": "90s"},
                {"HTTP": "http://web.test/", "Method": "PUT", "Header": {"A": ["b"]}},
                {"HTTP": "https://web.test/", "TLSSkipVerify": True, "Timeout": "1500ms"},
            ]
        )
    if rng.random() < 0.8:
        body["Service"] = {"Service": service, **service_fields(rng)}
        check |= {"CheckID": service, "ServiceID": service}
        if rng.random() < 0.15:
            upstream = {"DestinationName": "db", "LocalBindPort": 9000}
            proxy = {"DestinationServiceName": "shop", "Upstreams": [upstream]}
            body["Service"] |= {"Kind": "connect-proxy", "Port": 21000, "Proxy": proxy}
    return body | ({"Check": check} if rng.random() < 0.7 else {})


def change(rng):
    """The method, path and body of one write."""
    key = quote(rng.choice(KEYS[:1] + KEYS))
    target = rng.choice([{}, {"ServiceID": rng.choice(SERVICES)}, {"CheckID": "disk"}])
    writes = [
        {"KV": {"Verb": "set", "Key": name, "Value": b64encode(rng.choice(VALUES)).decode()}}
        for name in rng.sample(KEYS, 2)
    ]
    weighted = [
        (4, "PUT", f"/v1/kv/{key}?flags={rng.choice([0, 0, 2**64 - 1])}", rng.choice(VALUES)),
        (1, "PUT", "/v1/txn", writes),
        (2, "DELETE", f"/v1/kv/{key}{rng.choice(['', '?recurse'])}", None),
        (8, "PUT", "/v1/catalog/register", registration(rng)),
        (2, "PUT", "/v1/catalog/deregister", {"Node": rng.choice(NODES), **target}),
        (4, "PUT", f"/v1/event/fire/{rng.choice(['deploy', 'other'])}", rng.choice(VALUES)),
        (1, "PUT", "/v1/agent/service/register", {"Name": "local", **service_fields(rng)}),
    ]
    return rng.choices(weighted, [row[0] for row in weighted])[0][1:]


def apply(side, method, path, body):
    def count_events():
        return len(side.agent.get("/v1/event/list"))

    def local_tags():
        return [sorted(it["ServiceTags"]) for it in side.agent.get("/v1/catalog/service/local")]

    events = count_events()
    payload = body if isinstance(body, bytes | None) else json.dumps(body)
    response = side.agent.request(method, path, payload)
    assert response.status == 200, response.text
    if path.startswith("/v1/event/"):  # gossip delivers it after the response
        wait_for("the event", lambda: count_events() > events, interval=0.005)
    if path.startswith("/v1/agent/"):
        tags = [sorted(body.get("Tags", ()))]
        wait_for("the sync", lambda: local_tags() == tags, interval=0.005)


def inputs(side, handler):
    """The calls of a handler, as text without what the agent generated."""
    masks, found = Masks(free_indexes=True), []
    for index, body in side.calls(handler):
        value = json.loads(body)
        assert body == to_json(value, indent=None).encode() + b"\n"
        assert index.isdecimal()
        text = json.dumps(masks.value(as_in_1_8(value)), indent=1)
        found.append(f"a call {'without' if index == '0' else 'with'} an index: {text}")
    if handler.startswith("services."):
        found = [call for call, _ in groupby(found)]  # Consul's tags are in a random order
    return "\n".join(found).splitlines()


def start_watches(side):
    apply(side, "PUT", "/v1/agent/service/register", {"Name": "local"})
    for payload in (b"1.0", b"1.1"):
        apply(side, "PUT", "/v1/event/fire/deploy", payload)
    configured = []
    for name, (definition, _) in WATCHES.items():
        script = f"{side.script(f'{name}.script')}; exit 1"  # a failure changes nothing
        hook = {"path": f"{side.hooks.url}/{name}.http"}
        configured += [
            definition | {"args": ["sh", "-c", script]},
            definition | {"handler_type": "http", "http_handler_config": hook},
        ]
        if f"{name}.command" in handlers(name):
            side.start_command(f"{name}.command", definition)
    assert side.configure(configured) == 200


def test_handlers_get_the_same_calls(sides):
    rng = Random(SEED)
    for side in sides:
        start_watches(side)
    for _ in range(CHANGES):
        write = change(rng)
        for side in sides:
            side.wait_for_handlers()
            apply(side, *write)
    ours, theirs = sides
    for side in sides:
        side.wait_for_handlers()
    for name in WATCHES:
        for handler in handlers(name):
            lines = (inputs(theirs, handler), inputs(ours, handler))
            difference = "\n".join(unified_diff(*lines, "consul", "lictor", n=8, lineterm=""))
            assert not difference, f"{handler}\n{difference}"
            if not handler.endswith(".http"):
                assert ours.variables(handler) == theirs.variables(handler), handler


def hook_settings(rng, name):
    """An ``http_handler_config`` whose path lacks the origin."""
    redirects = rng.choices(["/301", "/302", "/303", "/307", "/308"], k=rng.choice([0, 1, 1, 2]))
    redirects.sort(reverse=True)  # at a 307 after a 303, Consul sends the body again, in a GET
    segment = rng.choice(["", "/a%2Fb", "/a b", "/é", "/x/../y", "/%7e;v=1"])
    query = rng.choice(["", "?", "?a=1&b=%2f+c", "?a=1#part"])
    headers = {
        "X-Team": ["a"],
        "x-many": ["a", "b, c"],
        "Authorization": ["Bearer secret"],
        "Cookie": ["a=1"],
        "X-Text": ["é€"],
        "X-Empty": [""],
        "User-Agent": ["hook"],
        "Content-Type": ["text/plain"],
    }
    path = f"{''.join(redirects)}/end{'' if redirects else segment}/{name}{query}"
    settings = {"path": path, "header": dict(rng.sample(sorted(headers.items()), 3))}
    return settings | rng.choice([{}, *({"method": it} for it in ("PUT", "GET", "DELETE"))])


def requests_of(side, name):
    """The requests of a handler's call, without the headers that name or tune the client."""
    found = []
    for method, target, headers, body in side.hooks.requests[name]:
        names = {it.lower() for it in headers} - {"host", "connection", "accept-encoding"}
        fields = {it: headers.get_all(it) for it in names - {"referer"}}
        if fields["user-agent"] != ["hook"]:
            del fields["user-agent"]
        del fields["content-type"][:-1]  # Consul sends a configured one after its own
        fields["x-consul-index"] = [it.isdecimal() for it in fields["x-consul-index"]]
        found.append((method, target, fields, body))
    return found


def test_http_handlers_send_the_same_requests(sides):
    rng = Random(SEED)
    hooks = {f"hook-{it}": hook_settings(rng, f"hook-{it}") for it in range(HOOKS)}
    users = {name: rng.choice(["", "", "user:s%40cret@"]) for name in hooks}
    for side in sides:
        watches = []
        for name, settings in hooks.items():
            origin = side.hooks.url.replace("//", f"//{users[name]}")
            hook = settings | {"path": origin + settings["path"]}
            watch = {"type": "key", "key": "none", "handler_type": "http"}
            watches.append(watch | {"http_handler_config": hook})
        assert side.configure(watches) == 200
    for name, settings in hooks.items():
        for side in sides:
            requests = side.hooks.requests[name]
            wait_for(
                f"{side.directory.name}: {settings}",
                lambda requests=requests: requests and requests[-1][1].startswith("/end"),
            )
        assert requests_of(sides[0], name) == requests_of(sides[1], name), settings


@pytest.mark.parametrize("kind", ["connect_roots", "connect_leaf"])
def test_the_types_of_the_mesh_are_refused_by_both(sides, kind):
    definition = {"type": kind} | ({"service": "web"} if kind == "connect_leaf" else {})
    for side in sides:
        assert side.configure([definition | {"args": ["true"]}]) >= 400
        ended = subprocess.run(side.command(definition), capture_output=True, timeout=40)
        assert (ended.returncode, ended.stdout) == (1, b"")
