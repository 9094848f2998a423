"""A cluster in TLS, with certificates of our own making, and who cannot get into it."""

from __future__ import annotations

import http.client
import json
import socket
import ssl
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import chdir
from pathlib import Path

import pytest
from support import processes
from support.polling import wait_for
from support.process_cluster import ProcessCluster, named, put
from support.processes import Agent, lictor_command

from lictor.cli.main import run
from lictor.raft.transport.frames import Hello, control_frame
from lictor.raft.transport.handshake import RAFT_VERSIONS

VERIFY = ("verify_incoming = true", "verify_outgoing = true", "verify_server_hostname = true")


class Certificates:
    """What ``lictor tls`` makes, in one directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        directory.mkdir(parents=True)
        self._run("ca", "create")
        self._made = {"server": 0, "client": 0, "cli": 0}

    def _run(self, *words: str) -> None:
        with chdir(self.directory):
            assert run(["tls", *words]) == 0

    @property
    def ca(self) -> Path:
        return self.directory / "consul-agent-ca.pem"

    def pair(self, kind: str) -> tuple[Path, Path]:
        """A new certificate and its key."""
        self._run("cert", "create", f"-{kind}")
        stem = f"dc1-{kind}-consul-{self._made[kind]}"
        self._made[kind] += 1
        return self.directory / f"{stem}.pem", self.directory / f"{stem}-key.pem"

    def settings(self, pair: tuple[Path, Path], *, ca: Path | None = None) -> list[str]:
        """``pair`` as an agent is started with it."""
        files = {"ca_file": ca or self.ca, "cert_file": pair[0], "key_file": pair[1]}
        return [processes.METRICS, *(f'-hcl={name} = "{path}"' for name, path in files.items())]


class SecuredCluster(ProcessCluster):
    """Three servers with certificates; with ``verify``, they speak TLS, to members only."""

    def __init__(self, directory: Path, verify: Sequence[str] = VERIFY) -> None:
        super().__init__(directory, 3)
        self.certificates = Certificates(directory / "certificates")
        self.pairs: dict[str, tuple[Path, Path]] = {}
        self.https: dict[str, int] = {}
        self._verify = verify
        for server in self.servers:
            self.secure(server)

    def secure(self, agent: Agent) -> Agent:
        self.pairs[agent.name] = self.certificates.pair("server" if agent.is_server else "client")
        self.https[agent.name] = processes.free_port()
        agent.arguments += [
            *self.certificates.settings(self.pairs[agent.name]),
            *(f"-hcl={line}" for line in self._verify),
            f"-https-port={self.https[agent.name]}",
        ]
        return agent


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecuredCluster]:
    with SecuredCluster(tmp_path_factory.mktemp("secured")) as made:
        yield made.start()


def context(cluster: SecuredCluster, pair: tuple[Path, Path] | None) -> ssl.SSLContext:
    made = ssl.create_default_context(cafile=str(cluster.certificates.ca))
    if pair is not None:
        made.load_cert_chain(*map(str, pair))
    return made


def ask(
    cluster: SecuredCluster, name: str, method: str, path: str, body: bytes | None = None
) -> tuple[int, bytes]:
    """One request over HTTPS, with the certificate of the tools."""
    tools = cluster.pairs.get("tools") or cluster.pairs.setdefault(
        "tools", cluster.certificates.pair("cli")
    )
    connection = http.client.HTTPSConnection(
        "localhost", cluster.https[name], context=context(cluster, tools), timeout=15
    )
    try:
        connection.request(method, path, body)
        answer = connection.getresponse()
        return answer.status, answer.read()
    finally:
        connection.close()


def serial(cluster: SecuredCluster, name: str) -> str:
    """The serial number of the certificate that the agent shows HTTPS clients."""
    connection = http.client.HTTPSConnection(
        "localhost", cluster.https[name], context=context(cluster, cluster.pairs["tools"])
    )
    connection.connect()
    assert isinstance(connection.sock, ssl.SSLSocket)
    shown = connection.sock.getpeercert()
    connection.close()
    assert shown is not None
    return str(shown["serialNumber"])


def refusals(agent: Agent, reason: str) -> float:
    """How many streams to its server port an agent has refused for this reason."""
    text = agent.request("GET", "/v1/agent/metrics?format=prometheus").text
    name = f'lictor_raft_refused_streams_total{{reason="{reason}"}}'
    return next(float(line.split()[-1]) for line in text.splitlines() if line.startswith(name))


@pytest.mark.slow
@pytest.mark.needs_curl
def test_a_cluster_speaks_tls_with_members_only(cluster: SecuredCluster) -> None:
    member = cluster.secure(cluster.add_client("member"))
    member.launch()
    wait_for("the client agent's servers", lambda: named(member) != "")

    # writes and reads over HTTPS, through servers and through the client agent
    for name in ("s0", "s1", "member"):
        assert ask(cluster, name, "PUT", f"/v1/kv/by/{name}", name.encode()) == (200, b"true")
    status, body = ask(cluster, "s2", "GET", "/v1/kv/by/?keys")
    assert (status, json.loads(body)) == (200, ["by/member", "by/s0", "by/s1"])
    base = ["curl", "-sS", "--cacert", str(cluster.certificates.ca)]
    url = f"https://localhost:{cluster.https['s1']}/v1/kv/by/s0?raw"
    certificate, key = map(str, cluster.pairs["tools"])
    curl = [*base, "--cert", certificate, "--key", key, url]
    assert subprocess.check_output(curl, text=True, timeout=30) == "s0"
    anonymous = subprocess.run([*base, url], capture_output=True, timeout=30, check=False)
    assert anonymous.returncode != 0
    assert anonymous.stdout == b""

    # the command line, by the variables that Consul has
    environment = {
        "CONSUL_HTTP_ADDR": f"localhost:{cluster.https['s2']}",
        "CONSUL_HTTP_SSL": "true",
        "CONSUL_CACERT": str(cluster.certificates.ca),
        "CONSUL_CLIENT_CERT": certificate,
        "CONSUL_CLIENT_KEY": key,
    }
    output = subprocess.run(
        [*lictor_command(), "kv", "get", "by/member"],
        env={**processes.os.environ, **environment},
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    assert output.stdout == "member\n"

    # nothing between agents was plain
    assert all(refusals(server, "plain") == 0 for server in cluster.servers)


@pytest.mark.slow
def test_certificates_are_replaced_while_the_cluster_runs(cluster: SecuredCluster) -> None:
    assert ask(cluster, "s0", "PUT", "/v1/kv/rotation/before", b"x") == (200, b"true")
    before = serial(cluster, "s0")

    # a certificate that cannot be used changes nothing
    certificate = cluster.pairs["s0"][0]
    kept = certificate.read_bytes()
    certificate.write_text("junk")
    status, text = ask(cluster, "s0", "PUT", "/v1/agent/reload")
    assert status == 500
    assert b"cert_file and key_file" in text
    assert serial(cluster, "s0") == before
    certificate.write_bytes(kept)

    # every server gets another authority's certificate, while both are trusted
    theirs = Certificates(cluster.directory / "next")
    both = cluster.certificates.ca.read_bytes() + theirs.ca.read_bytes()
    cluster.certificates.ca.write_bytes(both)
    for name in ("s0", "s1", "s2"):
        assert ask(cluster, name, "PUT", "/v1/agent/reload")[0] == 200
    for name in ("s0", "s1", "s2"):
        for old, new in zip(cluster.pairs[name], theirs.pair("server"), strict=True):
            old.write_bytes(new.read_bytes())
        assert ask(cluster, name, "PUT", "/v1/agent/reload")[0] == 200
    assert serial(cluster, "s0") != before

    # new streams are made with them: the leader goes, the others elect, it comes back
    leader = cluster.leader()
    leader.kill()
    cluster.leader()
    assert ask(cluster, cluster.running()[0].name, "PUT", "/v1/kv/rotation/after", b"y") == (
        200,
        b"true",
    )
    leader.launch()
    wait_for("its return", lambda: named(leader) != "")
    assert len(leader.get("/v1/kv/rotation/?keys")) == 2


def knock(port: int, secured: ssl.SSLContext | None) -> bytes:
    """What a server says to a stream of Raft that is opened by hand; empty when it hangs up."""
    with socket.create_connection(("127.0.0.1", port), timeout=10) as stream:
        if secured is None:
            return handshake_reply(stream)
        try:
            with secured.wrap_socket(stream) as inner:
                return handshake_reply(inner)
        except ssl.SSLError, ConnectionResetError:
            return b""


def handshake_reply(stream: socket.socket) -> bytes:
    stream.sendall(control_frame(Hello("dc1", 1, 1, "127.0.0.1:1", *RAFT_VERSIONS)))
    return stream.recv(4096)


def rogue(cluster: SecuredCluster, name: str, pair: tuple[Path, Path] | None) -> Agent:
    """A server that knows where the pool is, whose gossip is open, with a wrong certificate."""
    made = cluster.add_server(name, "-bootstrap-expect=0")
    if pair is not None:
        made.arguments += [*cluster.certificates.settings(pair), "-hcl=verify_outgoing = true"]
    return made


@pytest.mark.slow
def test_a_server_without_a_servers_certificate_does_not_get_into_raft(
    cluster: SecuredCluster, tmp_path: Path
) -> None:
    assert put(cluster.servers[0], "secret", "word")
    leader = cluster.leader()
    impostors = {
        "plain": (None, "plain", b"TLS is required here"),
        "foreign": (Certificates(tmp_path / "theirs").pair("server"), "tls", b""),
        "client": (
            cluster.certificates.pair("client"),
            "stranger",
            b"only servers speak Raft, by their certificate",
        ),
    }
    for pair, reason, expected in impostors.values():  # by hand: refused, each for its reason
        secured = context(cluster, pair) if pair is not None else None
        if secured is not None:
            secured.check_hostname = False
        before = refusals(leader, reason)
        assert knock(leader.ports.server, secured).endswith(expected)
        assert refusals(leader, reason) == before + 1

    # the shipped server, started so, joins the pool and never the cluster
    rogues = [rogue(cluster, name, pair) for name, (pair, _, _) in impostors.items()]
    for each in rogues:
        each.launch()
    wait_for(
        "the pool to see them",
        lambda: {each["Name"] for each in leader.get("/v1/agent/members")} >= set(impostors),
    )
    with pytest.raises(TimeoutError):
        wait_for("a leader, for a rogue", lambda: any(map(named, rogues)), seconds=6)
    for each in rogues:
        assert each.request("GET", "/v1/kv/secret?stale").status == 500
    assert named(leader) == f"127.0.0.1:{leader.ports.server}"
    assert put(leader, "still", "here")
    for each in rogues:
        each.kill()


def test_a_plain_cluster_changes_over_to_tls_server_by_server(tmp_path: Path) -> None:
    number = 0
    with SecuredCluster(tmp_path, verify=()) as plain:  # the first step, certificates, is done
        plain.start()
        for settings in (VERIFY[1:], VERIFY[:1]):
            for server in plain.servers:
                plain.wait_for_voters()
                server.kill()
                server.arguments = [*server.arguments, *(f"-hcl={each}" for each in settings)]
                server.launch()
                wait_for("its return", lambda server=server: named(server) != "")
                for each in plain.servers:  # whatever speaks what, everybody writes
                    number += 1
                    wait_for("a write", lambda each=each, number=number: put(each, str(number), ""))
        assert len(plain.leader().get("/v1/kv/?keys")) == number == 18
        # and now it is closed
        assert knock(plain.servers[0].ports.server, None).endswith(b"TLS is required here")
