"""Generated TCP, script, gRPC, Docker, TTL and alias checks get the verdicts of a real Consul.

``SEED=7`` gives other checks. Each exception is a row of ``docs/reference/deviations.md``.
"""

from __future__ import annotations

import asyncio
import json
import re
import socket
import threading
from contextlib import AsyncExitStack, ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from random import Random
from urllib.parse import quote

import pytest
import trustme
from support import processes
from support.agent_pair import running
from support.odd_grpc import ODDITIES, HealthServer
from support.polling import attempts, wait_for
from support.soak import SEED, SOAK
from support.tls_contexts import server_context

pytestmark = [pytest.mark.slow, pytest.mark.needs_consul]

GENERATED = 100 if SOAK else 16
AUTHORITY = trustme.CA()
ALIAS_NUMBERS = count()
STATUSES = ("passing", "warning", "critical")


class Engine(ThreadingHTTPServer):
    """A Docker engine. The name of a container says how its command ends, and names the caller."""

    request_queue_size = 128

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _EngineHandler)
        self.containers, self.created = {}, {}


class _EngineHandler(BaseHTTPRequestHandler):
    def respond(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        while "Transfer-Encoding" in self.headers and not body.endswith(b"\r\n\r\n"):
            body += self.rfile.read(int(self.rfile.readline(), 16) + 2)
        *_, name, step = self.path.split("/")
        container = self.server.containers[name.partition(".")[0]]
        if step == "exec":
            self.server.created[name] = json.loads(body)
            status, answer = 201, json.dumps({"Id": name}).encode()
        elif step == "start":
            frames = (b"\x01\0\0\0" + len(it).to_bytes(4) + it for it in container["output"])
            status, answer = 200, b"".join(frames)
        else:
            status, answer = 200, json.dumps(container["inspected"]).encode()
        self.send_response(container["failures"].get(step, status))
        self.end_headers()
        with suppress(ConnectionError):
            self.wfile.write(answer)

    do_GET = do_POST = respond  # noqa: N815

    def log_message(self, *_):
        """Stay quiet."""


@pytest.fixture(scope="module")
def engine():
    with Engine() as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def agents(tmp_path_factory, engine):
    """Lictor and Consul. Checks belong to the instance ``holder``, so that no alias sees them."""
    directory = tmp_path_factory.mktemp("checks")
    AUTHORITY.cert_pem.write_to_path(directory / "ca.pem")
    with ExitStack() as stack:
        with pytest.MonkeyPatch.context() as environment:
            environment.setenv("DOCKER_HOST", f"tcp://127.0.0.1:{engine.server_port}")
            environment.setenv("SSL_CERT_FILE", str(directory / "ca.pem"))
            environment.setenv("INHERITED", "from the agent")
            found = [
                stack.enter_context(
                    contextmanager(running)(
                        make, directory / make.__name__, "-enable-script-checks"
                    )
                )
                for make in (processes.lictor, processes.consul)
            ]
        for agent in found:
            agent.put("/v1/agent/service/register", {"Name": "holder"})
        yield found


def first_results(agents, definitions):
    """For each agent, the status and output of the first run of its ``definitions``, by name.

    A check begins as a warning without output, so a check that warns must print something.
    """
    results = [{} for _ in agents]
    for agent, checks in zip(agents, definitions, strict=True):
        for name, check in checks.items():
            start = {"Name": name, "ServiceID": "holder", "Status": "warning"}
            agent.put(
                "/v1/agent/check/register", start | {"Interval": "1s", "Timeout": "30s"} | check
            )
    for _ in attempts("the first results", seconds=90, interval=0.1):
        for agent, found in zip(agents, results, strict=True):
            for name, check in agent.get("/v1/agent/checks").items():
                if check["Output"] or check["Status"] != "warning":
                    found[name] = (check["Status"], check["Output"])
                    agent.put(f"/v1/agent/check/deregister/{quote(name)}")
        if all(len(found) == len(definitions[0]) for found in results):
            return results
    raise AssertionError("unreachable")


def differences(ours, theirs):
    """The results of both agents for the checks whose statuses differ."""
    return {name: (ours[name], theirs[name]) for name in ours if ours[name][0] != theirs[name][0]}


async def listen(stack, handle, host="127.0.0.1", tls=None):
    """Serve on a new port until ``stack`` closes, and return the port."""

    async def serve(reader, writer):
        with suppress(OSError):
            await handle(reader, writer)
        writer.transport.abort()

    server = await stack.enter_async_context(await asyncio.start_server(serve, host, 0, ssl=tls))
    stack.callback(server.abort_clients)
    return server.sockets[0].getsockname()[1]


def address_of(rng, port):
    host = rng.choice(["127.0.0.1", "localhost", "LocalHost", "", "[127.0.0.1]", "[::ffff:7f00:1]"])
    return f"{host}:{rng.choice(['', '', '0'])}{port}"


async def test_tcp_checks(agents):
    async def silent(reader, _writer):
        received.append(await reader.read())

    async def greeting(reader, writer):
        writer.write(b"220 ready\r\n" * 1000)
        await reader.read()

    async def closing(_reader, writer):
        writer.close()

    rng, received = Random(SEED), []
    async with AsyncExitStack() as stack:
        ports = [await listen(stack, handle) for handle in (silent, greeting, closing)]
        refusing, full = (stack.enter_context(socket.socket()) for _ in range(2))
        for unserved in (refusing, full):
            unserved.bind(("127.0.0.1", 0))
        full.listen(0)
        stack.enter_context(socket.create_connection(full.getsockname()))
        ports.append(refusing.getsockname()[1])
        addresses = [address_of(rng, rng.choice(ports)) for _ in range(GENERATED)]
        port = ports[0]
        addresses += [f"{port}", f"::1:{port}", f"127.0.0.1:{port + 65536}", f"[::1:{port}"]
        checks = {f"tcp-{n}": {"TCP": address} for n, address in enumerate(addresses)}
        checks["full"] = {"TCP": f"127.0.0.1:{full.getsockname()[1]}", "Timeout": "300ms"}
        ours, theirs = await asyncio.to_thread(first_results, agents, [checks, checks])
    assert not differences(ours, theirs)
    assert all(ours[name] == result for name, result in theirs.items() if result[0] == "passing")
    assert not any(received)


async def test_grpc_checks(agents):
    rng, servers, checks = Random(SEED), ({}, {}), ({}, {})
    oddities = {name: name for name in ODDITIES} | {
        f"tls-{n}": "ordinary" for n in range(GENERATED)
    }
    async with AsyncExitStack() as stack:
        for name, oddity in oddities.items():
            service = rng.choice(["", "/", "/db", "/shop.v1.Cart/Get", "/é ?#%", "/" + "s" * 300])
            check, tls, seed = {}, None, rng.random()
            if name.startswith("tls-"):
                issuer = rng.choice([AUTHORITY, AUTHORITY, trustme.CA()])
                tls = server_context(issuer, rng.choice(["localhost", "127.0.0.1", "other.test"]))
                tls.set_alpn_protocols(rng.choice([["h2"], ["h2", "http/1.1"], []]))
                tls = tls if rng.random() < 0.9 else None
                check = {"GRPCUseTLS": rng.random() < 0.9, "TLSSkipVerify": rng.random() < 0.3}
            if name == "silent" or (tls is not None) != check.get("GRPCUseTLS", False):
                check["Timeout"] = "500ms"
            for side in range(2):
                server = servers[side][name] = HealthServer.generate(Random(seed), oddity)
                port = await listen(stack, server.handle, tls=tls)
                address = address_of(Random(seed), port)
                if tls and address.startswith((":", "[::ffff:")):  # the verified names differ
                    address = f"127.0.0.1:{port}"
                checks[side][name] = check | {"GRPC": address + service}
        ours, theirs = await asyncio.to_thread(first_results, agents, checks)

    def request(server):
        headers, body = server.requests[0]
        authority = re.sub(rb"[1-9]\d*$", b"PORT", headers[b":authority"])
        varying = {b":authority": authority, b"user-agent": b""}
        return headers | varying | {b"grpc-timeout": b"grpc-timeout" in headers}, body

    for name in oddities:
        if servers[0][name].requests and servers[1][name].requests:
            assert request(servers[0][name]) == request(servers[1][name]), checks[0][name]
    assert "too large" in ours["a message of 1 MiB"][1]
    differing = differences(ours, theirs)
    del differing["a message of 1 MiB"], differing["a wrong length"]
    assert not differing, str([(checks[0][name], differing[name]) for name in differing])


OUTPUTS = (
    ":",
    "echo out; echo error >&2; printf end",
    r"printf 'caf\303\251 \377 \000 <&>\r\n'",
    r"printf 'cut \342\202 character'",
    "seq 1500",
    "seq 100000",
    'echo "$INHERITED"',
    "cat; echo no input",
    "yes | head -n 1",
    "echo by name >/dev/stdout; echo too >/dev/stderr",
    "(sleep 0.2; echo late) &",
    "sleep 1 >/dev/null 2>&1 &",
    "basename $(dirname $PWD)",
)
ENDINGS = (
    *("exit 0", "exit 0", "echo warns; exit 1", "exit 2", "exit 127", "exit 255", "exit 256"),
    *(f"kill -{name} $$" for name in ("KILL", "TERM", "HUP", "PIPE", "USR1")),
    "exec >&- 2>&-; sleep 0.1",
)


def test_script_checks(agents, tmp_path):
    rng = Random(SEED)
    scripts = [*OUTPUTS, *(f"{rng.choice(OUTPUTS)}\n{ending}" for ending in ENDINGS)]
    scripts += [f"{rng.choice(OUTPUTS)}\n{rng.choice(ENDINGS)}" for _ in range(GENERATED - 16)]
    checks = {
        f"script-{n}": {"Args": ["sh", "-c", script], "OutputMaxSize": rng.choice([0, 0, 5, 9999])}
        for n, script in enumerate(scripts)
    }
    checks["arguments"] = {"Args": ["printf", "[%s]", "", "a b", "$HOME", "*", "é"]}
    whole = set(checks)
    for name, text, mode in (("private", "#!/bin/sh\n", 0o600), ("bare", "echo hello\n", 0o700)):
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(mode)
        checks[name] = {"Args": [str(tmp_path / name)]}
    checks["missing"] = {"Args": ["no-such-program"]}
    checks["folder"] = {"Args": [str(tmp_path)]}
    for n, script in enumerate(("sleep 30", "sleep 30 & exit 0", "trap '' TERM; sleep 30")):
        checks[f"slow-{n}"] = {"Args": ["sh", "-c", script], "Timeout": "300ms"}
    ours, theirs = first_results(agents, [checks, checks])

    def kept(output):
        """The output with the numbers of the notice of a cut, whose words differ."""
        return re.sub(r"^(?:The last|Captured) (\d+ of \d+) bytes(?::|\n\.\.\.)\n", r"\1 ", output)

    assert not differences(ours, theirs)
    for name in whole:
        assert kept(ours[name][1]) == kept(theirs[name][1]), checks[name]


def test_docker_checks(agents, engine):
    rng, checks = Random(SEED), ({}, {})
    for name in (f"docker-{n}" for n in range(GENERATED)):
        failure = {rng.choice(["exec", "start", "json"]): rng.choice([404, 409, 500])}
        engine.containers[name] = {
            "output": [b"ran", *rng.choices([b"", b"\xff\n", b"x" * 100_000], k=2)],
            "inspected": {
                "ExitCode": rng.choice([0, 0, 0, 1, 2, 126, 137, -1]),
                "ProcessConfig": {"arguments": ["a" * rng.choice([1, 3000])]},
            },
            "failures": rng.choice([{}, {}, {}, failure]),
        }
        check = {"Args": rng.choice([["true"], ["sh", "-c", "echo é <&>"]])}
        check |= rng.choice([{}, {"Shell": "/bin/bash"}])
        for side in range(2):
            checks[side][name] = check | {"DockerContainerID": f"{name}.{side}"}
    assert not differences(*first_results(agents, checks))
    for name in checks[0]:
        assert engine.created[f"{name}.0"] == engine.created[f"{name}.1"]


def result_of(agent, name):
    check = agent.get("/v1/agent/checks")[name]
    return check["Status"], check["Output"]


def test_ttl_checks(agents):
    rng = Random(SEED)
    for _ in range(GENERATED * 3):
        text = rng.choice(["", "ok", "a+b &=%\n", "é" * 10, "x" * 4096, "x" * 5000])
        check = {"Name": "ttl", "ServiceID": "holder", "TTL": "1h"}
        check |= rng.choice([{}, {"Status": rng.choice(STATUSES)}, {"OutputMaxSize": 8}])
        updates = [
            (f"{rng.choice(['pass', 'warn', 'fail'])}/ttl?note={quote(text)}", None),
            ("update/ttl", {"Status": rng.choice([*STATUSES, "up", ""]), "Output": text}),
        ]
        path, body = rng.choice([("register", check), *updates * 2])
        results = []
        for agent in agents:
            if "ttl" not in agent.get("/v1/agent/checks"):
                agent.put("/v1/agent/check/register", check)
            status = agent.request("PUT", f"/v1/agent/check/{path}", json.dumps(body)).status
            results.append((status, *result_of(agent, "ttl")))
        assert results[0] == results[1], (path, body)
    for agent in agents:
        agent.put("/v1/agent/check/deregister/ttl")
        agent.put("/v1/agent/check/register", check | {"TTL": "100ms", "Status": "passing"})
        wait_for("the expiry", lambda agent=agent: result_of(agent, "ttl")[0] == "critical")
        agent.put("/v1/agent/check/deregister/ttl")


def set_local_target(agent, service, statuses):
    if service:
        agent.put("/v1/agent/service/register", {"Name": service})
    for name, status in statuses.items():
        agent.request("PUT", f"/v1/agent/check/deregister/{name}")
        if status:
            check = {"Name": name, "ServiceID": service, "Status": status, "TTL": "1h"}
            agent.put("/v1/agent/check/register", check)


def set_far_target(agent, service, statuses):
    node = {"Node": "far", "Address": "10.0.0.1"}
    agent.put("/v1/catalog/register", node | ({"Service": {"Service": service}} if service else {}))
    for name, status in statuses.items():
        if status:
            check = {"Name": name, "ServiceID": service, "Status": status}
            agent.put("/v1/catalog/register", node | {"Check": check})
        else:
            agent.put("/v1/catalog/deregister", {"Node": "far", "CheckID": name})


def set_alias_targets(agent, rng):
    """Give this node and the node ``far`` some checks, and perhaps instances ``a`` and ``b``."""
    choices = ["passing", "passing", *STATUSES, None, None, None]
    for service in ("", "a", "b"):
        for set_target in (set_local_target, set_far_target):
            set_target(agent, service, {f"of-{service}-{n}": rng.choice(choices) for n in range(2)})
        if service and rng.random() < 0.2:
            agent.put(f"/v1/agent/service/deregister/{service}")
        if service and rng.random() < 0.2:
            agent.put("/v1/catalog/deregister", {"Node": "far", "ServiceID": service})


def first_alias_result(consul, alias):
    """The result of a new alias. Consul can lose it, and hangs if a name is used again."""
    for _ in range(20):
        name = f"alias-{next(ALIAS_NUMBERS)}"
        consul.put("/v1/agent/check/register", {"Name": name, "ServiceID": "holder", **alias})
        try:
            for _ in attempts(name, seconds=2, interval=0.002):
                if (result := result_of(consul, name))[1]:
                    return result
        except TimeoutError:
            continue
        finally:
            consul.put(f"/v1/agent/check/deregister/{name}")
    raise AssertionError(f"no result for {alias}")


def test_alias_checks(agents):
    """Lictor's aliases follow the changes. Consul's can lag by a minute, so it gets new ones."""
    ours, theirs = agents
    aliases = {
        f"alias-{node}-{service}": {"AliasNode": node, "AliasService": service}
        for node in ("", "far")  # a node that does not exist crashes Consul
        for service in ("", "a", "b", "A", "none")
        if node or service
    }
    for name, alias in aliases.items():
        ours.put("/v1/agent/check/register", {"Name": name, "ServiceID": "holder", **alias})
    for number in range(GENERATED // 4):
        for agent in agents:
            set_alias_targets(agent, Random(f"{SEED} {number}"))
        expected = {name: first_alias_result(theirs, alias)[0] for name, alias in aliases.items()}
        if all(check["ServiceID"] for check in theirs.get("/v1/health/node/far")):
            expected["alias-far-"] = "passing"  # Consul looks for an instance without an ID
        with suppress(TimeoutError):
            for _ in attempts("Consul's statuses"):
                if (found := {name: result_of(ours, name)[0] for name in aliases}) == expected:
                    break
        assert found == expected
    for name in aliases:
        ours.put(f"/v1/agent/check/deregister/{name}")
