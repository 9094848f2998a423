"""The resolvers and the load balancer of the DNS guides, with the settings that they show.

Each is the Debian package's program, as a process on loopback and ports of its own.
"""

from __future__ import annotations

import http.client
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
from dnslib import RCODE, DNSRecord
from support import processes
from support.dns.responder import question, short
from support.dns_client import exchange
from support.markdown import ROOT, blocks
from support.polling import attempts, wait_for
from support.processes import Agent, free_port
from support.programs import environment, find

pytestmark = pytest.mark.slow

PAGES = [ROOT / "docs/guides/dns.md", ROOT / "docs/reference/dns-resolvers.md"]


def settings(language: str, agent: Agent) -> str:
    """What the pages show for ``language``, with the agent's port."""
    (text,) = (text for page in PAGES for _, text in blocks(page, language))
    assert "8600" in text
    return text.replace("8600", str(agent.ports.dns))


@contextmanager
def running(directory: Path, *command: str, ready: Callable[[], bool]) -> Iterator[None]:
    """``command`` as a process, once it is ``ready``; ended afterwards."""
    log = directory / "log"
    with log.open("wb") as output:
        process = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            cwd=directory,
            env=environment(command[0]),
        )
    try:
        for _ in attempts(f"{command[0]} is ready", seconds=20, interval=0.05):
            assert process.poll() is None, log.read_text(errors="replace")
            if ready():
                break
        yield
    finally:
        process.kill()
        process.wait(timeout=10)


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    agent = processes.lictor(tmp_path_factory.mktemp("agent"), name="n1")
    agent.start()
    yield agent
    agent.kill()


def register(agent: Agent, number: int, port: int = 80, address: str = "") -> None:
    body = {"Node": f"m{number}", "Address": address or f"10.8.0.{number}"}
    service = {"ID": "web", "Service": "web", "Port": port, "Tags": ["eu"]}
    agent.put("/v1/catalog/register", body | {"Service": service})


def deregister(agent: Agent, number: int) -> None:
    agent.put("/v1/catalog/deregister", {"Node": f"m{number}"})


# -- resolvers ------------------------------------------------------------------------------------


def dnsmasq(directory: Path, agent: Agent, port: int) -> list[str]:
    """Only root changes its user, and ``--user=root`` keeps it from that."""
    path = directory / "dnsmasq.conf"
    path.write_text(settings("dnsmasq", agent))
    return [
        find("dnsmasq"), "--keep-in-foreground", f"--conf-file={path}", f"--port={port}",
        "--listen-address=127.0.0.1", "--bind-interfaces", "--no-resolv", "--no-hosts",
        "--pid-file=", "--user=root", "--log-facility=-",
    ]  # fmt: skip


def unbound(directory: Path, agent: Agent, port: int) -> list[str]:
    path = directory / "unbound.conf"
    path.write_text(
        f'server:\n  interface: 127.0.0.1\n  port: {port}\n  username: ""\n  chroot: ""\n'
        f'  directory: "{directory}"\n  pidfile: ""\n  use-syslog: no\n  do-daemonize: no\n'
        + settings("unbound", agent)
    )
    return [find("unbound"), "-d", "-c", str(path)]


def bind(directory: Path, agent: Agent, port: int) -> list[str]:
    path = directory / "named.conf"
    own = (
        f'options {{\n  directory "{directory}";\n  pid-file none;\n  session-keyfile none;\n'
        f"  listen-on port {port} {{ 127.0.0.1; }};\n  listen-on-v6 {{ none; }};\n"
        "  recursion yes;\n  allow-query { any; };\n"
    )
    text = settings("bind", agent)
    assert text.startswith("options {\n")
    path.write_text("controls { };\n" + own + text.removeprefix("options {\n"))
    return [find("named"), "-g", "-c", str(path)]


@pytest.mark.parametrize(
    "make",
    [
        pytest.param(dnsmasq, marks=pytest.mark.needs_dnsmasq),
        pytest.param(unbound, marks=pytest.mark.needs_unbound),
        pytest.param(bind, marks=pytest.mark.needs_bind),
    ],
)
def test_a_resolver_forwards_with_the_documented_settings(
    make: Callable[[Path, Agent, int], list[str]], agent: Agent, tmp_path: Path
) -> None:
    port = free_port()
    command = make(tmp_path, agent, port)
    for number in (1, 2):
        register(agent, number)

    def ask(name: str, qtype: str = "A", *, tcp: bool = False) -> DNSRecord:
        reply = DNSRecord.parse(exchange(port, question(name, qtype, edns=1232), tcp=tcp))
        assert all(each.ttl <= 1 for each in (*reply.rr, *reply.auth)), "the resolver caches it"
        return reply

    def answers() -> bool:
        packet = question("web.service.consul", edns=1232)
        try:
            return bool(DNSRecord.parse(exchange(port, packet, tcp=False, timeout=0.3)).rr)
        except OSError:
            return False

    def becomes(*records: str) -> None:
        """Some keep an answer without a TTL for the rest of the second."""
        wait_for(
            f"the answer {records}", lambda: short(ask("web.service.consul").rr) == list(records)
        )

    with running(tmp_path, *command, ready=answers):
        assert short(ask("web.service.consul").rr) == ["A 10.8.0.1", "A 10.8.0.2"]
        assert short(ask("eu.WEB.service.consul", tcp=True).rr) == ["A 10.8.0.1", "A 10.8.0.2"]
        assert short(ask("_web._tcp.service.consul", "SRV").rr) == [
            "SRV 1 1 80 m1.node.dc1.consul.",
            "SRV 1 1 80 m2.node.dc1.consul.",
        ]
        assert short(ask("m1.node.dc1.consul").rr) == ["A 10.8.0.1"]
        assert short(ask("1.0.8.10.in-addr.arpa", "PTR").rr) == ["PTR m1.node.dc1.consul."]
        assert ask("nobody.service.consul").header.rcode == RCODE.NXDOMAIN
        assert ask("web.service.consul", "AAAA").header.rcode == RCODE.NOERROR

        deregister(agent, 2)
        becomes("A 10.8.0.1")
        register(agent, 3)
        becomes("A 10.8.0.1", "A 10.8.0.3")
        for number in (1, 3):
            deregister(agent, number)
        becomes()
        assert ask("web.service.consul").header.rcode == RCODE.NXDOMAIN
        register(agent, 1)
        becomes("A 10.8.0.1")
    deregister(agent, 1)


# -- HAProxy --------------------------------------------------------------------------------------


@contextmanager
def instance(name: str) -> Iterator[int]:
    """A web server that says its name; the value is its port."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.send_header("Content-Length", str(len(name)))
            self.end_headers()
            self.wfile.write(name.encode())

        def log_message(self, *_: Any) -> None:
            """Say nothing."""

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    thread = threading.Thread(target=server.serve_forever)
    thread.start()
    try:
        yield server.server_port
    finally:
        server.shutdown()
        thread.join(timeout=10)
        server.server_close()


def who_answers(port: int) -> set[str]:
    """The names of those that a few requests in turn are sent to; ``-`` for nobody."""
    names = set()
    for _ in range(6):
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=5)
        try:
            connection.request("GET", "/")
            answer = connection.getresponse()
            body = answer.read().decode()
            names.add(body if answer.status == 200 else "-")
        except OSError:
            names.add("-")
        finally:
            connection.close()
    return names


@pytest.mark.needs_haproxy
def test_haproxy_follows_instances_that_come_and_go(agent: Agent, tmp_path: Path) -> None:
    haproxy = find("haproxy")
    port = free_port()
    path = tmp_path / "haproxy.cfg"
    path.write_text(
        "defaults\n  mode http\n  timeout connect 2s\n  timeout client 5s\n  timeout server 5s\n"
        + settings("haproxy", agent).replace(" check\n", " check inter 200ms\n")
        + f"\nfrontend door\n  bind 127.0.0.1:{port}\n  default_backend web\n"
    )

    def follows(*names: str) -> None:
        wait_for(
            f"HAProxy sends to {names}",
            lambda: who_answers(port) == set(names),
            seconds=20,
            interval=0.1,
        )

    with instance("a") as a, instance("b") as b, instance("c") as c:
        register(agent, 1, a, "127.0.0.1")
        register(agent, 2, b, "127.0.0.1")
        with running(tmp_path, haproxy, "-db", "-f", str(path), ready=lambda: True):
            follows("a", "b")
            register(agent, 3, c, "127.0.0.1")
            follows("a", "b", "c")
            deregister(agent, 1)
            follows("b", "c")
            for number in (2, 3):
                deregister(agent, number)
            follows("-")
            register(agent, 1, a, "127.0.0.1")
            follows("a")
    deregister(agent, 1)
