"""Two sidecars of ours between two applications, under the intentions of a real agent."""

from __future__ import annotations

import json
import os
import signal
import socket
import ssl
import threading
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import pytest
from support import processes
from support.mesh.authority import uri
from support.mesh.worker import another_root, client_context
from support.polling import attempts, wait_for
from support.processes import MESH, free_port
from support.sidecars import (
    BANNER,
    EACH_WORKER,
    TIMEOUT,
    EchoApplication,
    Sidecar,
    application,
    dial,
    ends,
    exchange,
    forget_intention,
    intend,
    outcome,
    register,
    send_banner,
    swallow,
    wait_for_echo,
)
from support.soak import SOAK

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def mesh(mesh_cluster):
    """``web`` calls ``echo``, ``greeter`` and ``sink`` through its sidecar; ``rogue`` may not."""
    mesh = mesh_cluster
    with (
        closing(EchoApplication()) as echo,
        application(send_banner) as greeter,
        application(swallow) as sink,
    ):
        mesh.apps, mesh.local = {"echo": echo, "greeter": greeter, "sink": sink}, {}
        for name, app in mesh.apps.items():
            mesh.serve(name, app.port)
        for caller in ("web", "rogue"):
            local = {name: free_port() for name in mesh.apps}
            mesh.local |= {f"{caller}>{name}": port for name, port in local.items()}
            mesh.serve(caller, free_port(), upstreams=local)
        for name in mesh.apps:
            intend(mesh.agent, "rogue", name, "deny")
        for name in mesh.apps:
            wait_for(f"{name} denies rogue", partial(denies_rogue, mesh, name))
            refused(mesh, f"rogue>{name}")
        yield mesh


def denies_rogue(mesh, name):
    """Whether ``name``'s sidecar has denied it; a caller without endpoints fails as well."""
    outcome(mesh.local[f"rogue>{name}"], b"x")
    return mesh.sidecars[name].counted("lictor_proxy_denials_total", 'source="rogue"')


def refused(mesh, way):
    """Wait until ``way`` is closed."""
    wait_for(
        f"{way} is denied",
        lambda: all(outcome(mesh.local[way], b"x") is None for _ in range(EACH_WORKER)),
    )


def test_an_allowed_caller_connects_and_half_closes_are_forwarded(mesh):
    content = bytes(range(256)) * 8192  # 2 MiB
    with dial(mesh.local["web>echo"]) as connected:
        sender = threading.Thread(
            target=lambda: (connected.sendall(content), connected.shutdown(socket.SHUT_WR))
        )
        sender.start()
        received = bytearray()
        while chunk := connected.recv(65536):
            received += chunk
        sender.join()
    assert bytes(received) == content


def test_a_half_closed_connection_still_answers(mesh):
    assert exchange(mesh.local["web>sink"], b"z" * 300_000) == b"300000"


def test_a_denied_caller_gets_nothing_and_the_application_sees_no_connection(mesh):
    before = mesh.apps["echo"].accepted
    assert outcome(mesh.local["rogue>echo"]) is None
    assert mesh.apps["echo"].accepted == before
    assert mesh.sidecars["echo"].counted("lictor_proxy_denials_total", 'source="rogue"') >= 1


def test_a_denied_caller_gets_nothing_from_a_server_first_protocol(mesh):
    with dial(mesh.local["web>greeter"]) as allowed:
        assert allowed.recv(100) == BANNER
    before = mesh.apps["greeter"].accepted
    # the reset can come before connect() has returned
    with suppress(ConnectionResetError), dial(mesh.local["rogue>greeter"]) as denied:
        assert ends(denied)
    assert mesh.apps["greeter"].accepted == before


def test_a_denial_closes_an_open_connection(mesh):
    """How soon is measured by ``bench.intentions``."""
    with dial(mesh.local["web>echo"]) as connected:
        connected.sendall(b"before")
        assert connected.recv(100) == b"before"
        intend(mesh.agent, "web", "echo", "deny")
        assert ends(connected)
        mesh.sidecars["echo"].ask("/metrics")  # who answers has heard all that came before
    assert outcome(mesh.local["web>echo"]) is None
    forget_intention(mesh.agent, "web", "echo")
    wait_for_echo(mesh.local["web>echo"], "web is allowed again")


def test_idle_connections_cost_no_descriptor_once_they_are_gone(mesh):
    def opened():
        return [
            sum(len(list(Path(f"/proc/{pid}/fd").iterdir())) for pid in sidecar.pids())
            for sidecar in (mesh.sidecars["web"], mesh.sidecars["echo"])
        ]

    before = opened()
    held, batches = [], 40 if SOAK else 11  # past the 1,024 descriptors of select()
    try:
        for _ in range(batches):  # a handshake that waits behind 2,000 others times out
            for _ in range(50):
                held.append(dial(mesh.local["web>echo"]))
                held[-1].sendall(b"x")
            for connected in held[-50:]:
                assert connected.recv(1) == b"x"
        assert all(now >= 2 * len(held) for now in opened())  # two for each, on both sides
    finally:
        for connected in held:
            connected.close()
    for _ in attempts("descriptors are back"):
        # what an earlier test left may have been among those before
        if all(now <= was for now, was in zip(opened(), before, strict=True)):
            break
    assert exchange(mesh.local["web>echo"], b"still here") == b"still here"


def test_a_terminated_sidecar_drains_its_connections(mesh):
    name = "short"
    sidecar = mesh.serve(name, mesh.apps["echo"].port, "-drain-timeout=5m")
    local = free_port()
    caller = mesh.serve("caller", free_port(), upstreams={name: local})
    wait_for_echo(local, "a way")
    connected = dial(local)
    connected.sendall(b"1")
    assert connected.recv(1) == b"1"
    sidecar.process.terminate()
    for _ in attempts("it takes no more"):
        try:
            dial(mesh.public[name]).close()
        except ConnectionRefusedError:
            break
        except ConnectionResetError:
            continue  # it came to a worker that was just leaving
    connected.sendall(b"2")
    assert connected.recv(1) == b"2"
    connected.close()
    assert sidecar.process.wait(TIMEOUT) == 0
    assert caller.stop() == 0
    mesh.agent.put(f"/v1/agent/service/deregister/{name}")


@pytest.mark.parametrize("who", ["another root", "no certificate"])
def test_untrusted_peers_get_nothing_over_real_sockets(mesh, who):
    before = mesh.apps["echo"].accepted
    leaf = another_root().leaf(uri("web")) if who == "another root" else None
    context = client_context(leaf, adjust=without_checks)
    try:
        with dial(mesh.public["echo"]) as plain, context.wrap_socket(plain) as secured:
            secured.sendall(b"ping")
            answer = secured.recv(100)
    except ssl.SSLError, ConnectionError:
        answer = b""
    assert answer == b""
    assert mesh.apps["echo"].accepted == before


def test_a_plaintext_connection_is_refused(mesh):
    before = mesh.apps["echo"].accepted
    with dial(mesh.public["echo"]) as connected:
        connected.sendall(b"GET / HTTP/1.0\r\n\r\n")
        assert ends(connected)
    assert mesh.apps["echo"].accepted == before


def test_an_unknown_alpn_protocol_is_refused(mesh, tmp_path):
    leaf = mesh.agent.get("/v1/agent/connect/ca/leaf/web")
    shown = tmp_path / "leaf.pem"
    shown.write_text(leaf["PrivateKeyPEM"] + leaf["CertPEM"])

    def answer(protocol):
        context = client_context(None, adjust=without_checks)
        context.load_cert_chain(shown)
        context.set_alpn_protocols([protocol])
        with dial(mesh.public["echo"]) as plain, context.wrap_socket(plain) as secured:
            secured.sendall(b"ping")
            return secured.recv(100)

    assert answer("h2") == b"ping"
    before = mesh.apps["echo"].accepted
    with pytest.raises(ssl.SSLError, match="no application protocol"):
        answer("amqp")
    assert mesh.apps["echo"].accepted == before


def without_checks(context):
    context.verify_mode = ssl.CERT_NONE


def test_two_workers_share_the_connections_and_are_replaced(mesh):
    sidecar = mesh.serve("two", mesh.apps["echo"].port, "-workers=2")
    local = free_port()
    mesh.serve("caller-of-two", free_port(), "-workers=2", upstreams={"two": local})
    wait_for_echo(local, "a way through two workers")
    for _ in range(40):
        assert outcome(local) == b"ping"
    assert len(sidecar.workers()) == 2
    handshakes = "lictor_proxy_handshakes_total", 'direction="inbound"', 'outcome="ok"'
    assert sidecar.counted(*handshakes) >= 40
    for worker in (before := sidecar.workers()):
        assert (os.getpgid(worker), os.getsid(worker)) == (worker, os.getsid(sidecar.process.pid))
        os.kill(worker, signal.SIGKILL)
    sidecar.until(lambda: sidecar.status()["Restarts"] == 2, "their end is noticed")
    sidecar.until(lambda: sidecar.status()["Ready"], "all are replaced")
    wait_for_echo(local, "traffic flows again")
    assert not set(sidecar.workers()) & set(before)


def test_a_prepared_query_is_an_upstream_like_any_other(mesh):
    query = {"Name": "near-echo", "Service": {"Service": "echo"}}
    assert mesh.agent.request("POST", "/v1/query", json.dumps(query)).status == 200
    local = free_port()
    flags = ["-service=asks", f"-upstream=prepared_query/near-echo:127.0.0.1:{local}"]
    sidecar = Sidecar(mesh.agent, flags, mesh.directory)
    sidecar.start()
    try:
        wait_for_echo(local, "the query's instances")
    finally:
        assert sidecar.stop() == 0


def test_a_proxy_registers_itself_for_as_long_as_it_lives(mesh):
    listen = free_port()
    flags = [
        "-service=passing", f"-listen=127.0.0.1:{listen}", "-register", "-register-id=7",
        f"-service-addr=127.0.0.1:{mesh.apps['echo'].port}",
    ]  # fmt: skip
    sidecar = Sidecar(mesh.agent, flags, mesh.directory)
    sidecar.start()
    try:
        sidecar.until(
            lambda: "passing-proxy-7" in mesh.agent.get("/v1/agent/services"), "it is there"
        )
        registered = mesh.agent.get("/v1/agent/services")["passing-proxy-7"]
        check = mesh.agent.get("/v1/agent/checks")["passing-proxy-7-ttl"]
        assert (registered["Kind"], registered["Port"]) == ("connect-proxy", listen)
        assert registered["Proxy"]["DestinationServiceName"] == "passing"
        assert (check["Name"], check["Status"]) == ("proxy heartbeat", "passing")
    finally:
        sidecar.stop()
    assert "passing-proxy-7" not in mesh.agent.get("/v1/agent/services")


def test_an_agent_outage_changes_nothing_until_the_policy_is_stale(start_cluster):
    cluster = start_cluster(1, MESH)
    agent = cluster.agent
    local = free_port()
    with application() as echo:
        sidecar = cluster.serve("echo", echo.port, "-fail-closed-after=8s")
        cluster.serve("web", free_port(), upstreams={"echo": local})
        wait_for_echo(local, "a way through")
        agent.kill()
        sidecar.until(lambda: sidecar.status()["Stale"] > 1, "it knows that the agent is away")
        assert sidecar.status()["Ready"]
        assert "/v1/connect/intentions/match" in sidecar.status()["Failing"]
        assert outcome(local) == b"ping"
        sidecar.until(lambda: bool(sidecar.status()["Closed"]), "the policy is too old")
        assert not sidecar.status()["Ready"]
        sidecar.until(
            lambda: all(outcome(local) is None for _ in range(EACH_WORKER)),
            "all workers have heard of it",
        )
        agent.restart()
        # the crash has lost what the check was set to
        agent.put("/v1/agent/check/pass/service:echo-sidecar-proxy")
        wait_for_echo(local, "the agent is back", seconds=40)
        sidecar.until(lambda: not sidecar.status()["Failing"], "everything is fresh again")
        assert sidecar.status()["Ready"]


# -- beside a real Consul -------------------------------------------------------------------------


@pytest.fixture(scope="module")
def consul():
    """The command of a real Consul."""
    return [processes.consul_binary()]


@pytest.mark.needs_consul
def test_consuls_proxy_reaches_ours_and_is_denied_by_it(mesh, consul):
    local = free_port()
    mesh.start_sidecar("-service=from-consul", f"-upstream=echo:127.0.0.1:{local}", command=consul)
    wait_for_echo(local, "Consul's proxy reaches ours")
    content = b"c" * 1_000_000
    with dial(local) as connected:
        sender = threading.Thread(target=connected.sendall, args=(content,))
        sender.start()
        received = bytearray()
        while len(received) < len(content):
            received += connected.recv(65536)
        sender.join()
    assert bytes(received) == content
    intend(mesh.agent, "from-consul", "echo", "deny")
    wait_for(
        "it is denied",
        lambda: all(outcome(local) is None for _ in range(EACH_WORKER)),
    )
    accepted = mesh.apps["echo"].accepted
    assert outcome(local) is None
    assert mesh.apps["echo"].accepted == accepted


@pytest.mark.needs_consul
def test_our_proxy_reaches_consuls_proxy(mesh, consul):
    register(mesh.agent, "behind-consul", mesh.apps["echo"].port)
    mesh.start_sidecar("-sidecar-for=behind-consul", command=consul)
    local = free_port()
    ours = mesh.serve("to-consul", free_port(), upstreams={"behind-consul": local})
    wait_for_echo(local, "ours reaches Consul's proxy")
    assert outcome(local, b"x" * 1000) == b"x" * 1000
    assert ours.counted("lictor_proxy_handshakes_total", 'outcome="ok"') >= 2


@pytest.mark.needs_consul
def test_our_proxy_runs_under_a_real_consul_agent(consul, start_cluster):
    cluster = start_cluster(1, MESH, command=consul)
    agent = cluster.agent
    local = free_port()
    with application() as echo:
        cluster.serve("echo", echo.port)
        cluster.serve("web", free_port(), upstreams={"echo": local})
        wait_for_echo(local, "the way through")
        intention = {"SourceName": "web", "DestinationName": "echo", "Action": "deny"}
        with dial(local) as connected:
            connected.sendall(b"x")
            assert connected.recv(1) == b"x"
            created = agent.request("POST", "/v1/connect/intentions", json.dumps(intention)).json()
            assert ends(connected)  # Consul's own would let it live on
        cluster.sidecars["echo"].ask("/metrics")  # who answers has heard all that came before
        assert outcome(local) is None
        agent.request("DELETE", f"/v1/connect/intentions/{created['ID']}")
        wait_for_echo(local, "it is allowed again")
