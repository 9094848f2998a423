"""Real agents as processes on loopback: ours and a real Consul, started, watched and ended alike.

Everything here is for tests and benchmarks: it waits by polling with a bound, and whatever it
started it ends by process id, also when the caller fails.
"""

from __future__ import annotations

import atexit
import fcntl
import http.client
import json
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Any, Final

from support.command_lines import last_wins
from support.polling import attempts, wait_for

FIRST_PORT, LAST_PORT = 10_081, 19_000
"""Where ports are drawn from: below those of ``lictor demo``, of sidecars and of the kernel.
Browsers refuse to connect to port 10080.

None of these knows our claims, and any of them could take the port of a server that restarts.
"""

START_ATTEMPTS = 4
"""A port may be taken between the draw and the agent's bind; then other ports are drawn."""

REPOSITORY = Path(__file__).resolve().parents[2]


class ProcessFailed(Exception):
    """A process ended or stayed silent. The message ends with the last lines of its log."""


@dataclass(frozen=True)
class Response:
    """One HTTP answer. Header names are lower case."""

    status: int
    headers: Mapping[str, str]
    body: bytes

    @property
    def text(self) -> str:
        return self.body.decode("utf-8", "replace")

    def json(self) -> Any:
        return json.loads(self.body)


@dataclass(frozen=True)
class Ports:
    """The ports of one agent, all on loopback."""

    http: int
    dns: int
    server: int
    serf_lan: int
    serf_wan: int

    @classmethod
    def draw(cls) -> Ports:
        return cls(*(free_port() for _ in range(5)))


_drawn: set[int] = set()
"""Ports that this process has handed out, which may not be bound yet."""


@cache
def _claims() -> int:
    """A file in which each of our processes locks one byte for each port that it has drawn.

    It is in the user's cache: in a user namespace, a name with the user ID would be root's.
    """
    peers().mkdir(parents=True, exist_ok=True)
    return os.open(peers() / "ports.lock", os.O_CREAT | os.O_RDWR, 0o600)


MESH_PORTS: Final = frozenset({15001, 15006, 15007, 15020, 15053, 21000})
"""A proxy in a test's own network namespace listens at these without drawing them."""


def free_port() -> int:
    """A port that is free for TCP and UDP on loopback, and that no living process has drawn."""
    chooser, claims = random.SystemRandom(), _claims()
    for _ in range(200):
        port = chooser.randrange(FIRST_PORT, LAST_PORT)
        if port in _drawn or port in MESH_PORTS:
            continue
        with socket.socket() as stream, socket.socket(type=socket.SOCK_DGRAM) as datagrams:
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                fcntl.lockf(claims, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
                stream.bind(("127.0.0.1", port))
                datagrams.bind(("127.0.0.1", port))
            except OSError:
                continue
            _drawn.add(port)
            return port
    message = f"no free port between {FIRST_PORT} and {LAST_PORT}"
    raise ProcessFailed(message)


MESH: Final = "-hcl=connect { enabled = true }"
METRICS: Final = '-hcl=telemetry { prometheus_retention_time = "60s" }'
"""An argument of agents whose metrics are read in Prometheus' form."""


def lictor_command() -> list[str]:
    """How ``lictor`` is started: the script beside this interpreter, else the module."""
    script = Path(sys.executable).with_name("lictor")
    if script.exists():
        return [str(script)]
    return [sys.executable, "-P", "-m", "lictor.cli.main"]


def peers() -> Path:
    """Where ``get_peers.sh`` keeps what it fetched."""
    cache = os.environ.get("XDG_CACHE_HOME") or str(Path.home() / ".cache")
    return Path(cache) / "lictor-peers"


def consul_binary() -> str | None:
    """The real Consul, or ``None`` where ``get_peers.sh`` could not fetch one."""
    named = os.environ.get("CONSUL_ORACLE")
    if named:
        return named if os.access(named, os.X_OK) else None
    fetched = peers() / "consul"
    return str(fetched) if os.access(fetched, os.X_OK) else shutil.which("consul")


@dataclass
class Agent:
    """One agent process with a data directory that outlives its restarts.

    ``command`` is the binary and what precedes ``agent``; ``arguments`` follow ours and so win.
    """

    name: str
    command: Sequence[str]
    directory: Path
    arguments: Sequence[str] = ()
    durable: bool = True
    ports: Ports = field(default_factory=Ports.draw)
    process: subprocess.Popen[bytes] | None = None
    host: str = "127.0.0.1"
    """Where it is reached; on any but loopback ``arguments`` must bind it there."""
    is_server: bool = True

    @property
    def data_dir(self) -> Path:
        return self.directory / "data"

    @property
    def log_path(self) -> Path:
        return self.directory / "agent.log"

    @property
    def address(self) -> str:
        return f"{self.host}:{self.ports.http}"

    @property
    def url(self) -> str:
        return f"http://{self.address}"

    @property
    def _is_consul(self) -> bool:
        return consul_binary() in map(str, self.command)

    def command_line(self) -> list[str]:
        ports = self.ports
        role = ["-server", "-bootstrap-expect=1"] if self.is_server else []
        words = [
            "agent",
            *([*role, f"-data-dir={self.data_dir}"] if self.durable else ["-dev"]),
            f"-node={self.name}",
            "-bind=127.0.0.1",
            "-client=127.0.0.1",
            f"-http-port={ports.http}",
            f"-dns-port={ports.dns}",
            f"-server-port={ports.server}",
            f"-serf-lan-port={ports.serf_lan}",
            f"-serf-wan-port={ports.serf_wan}",
            "-grpc-port=-1",
            "-log-level=warn",
            *(["-hcl=performance { raft_multiplier = 1 }"] if self._is_consul else []),
            "-hcl=disable_update_check = true",
            *self.arguments,
        ]
        return [*self.command, *last_wins(words)]

    def start(self, *, seconds: float = 40.0) -> float:
        """Start on fresh ports; return the seconds until the first answer as a leader."""
        for attempt in range(START_ATTEMPTS):
            try:
                elapsed = self.restart(seconds=seconds)
            except ProcessFailed as error:
                taken = "address already in use" in str(error).lower()
                if not taken or attempt == START_ATTEMPTS - 1:
                    raise
                self.ports = Ports.draw()
            else:
                self.wait_until_registered()
                return elapsed
        raise AssertionError("unreachable")

    def restart(self, *, seconds: float = 40.0) -> float:
        """Start on the same ports and data; return the seconds until the first answer."""
        began = time.monotonic()
        self.launch()
        try:
            self.wait_until_leading(seconds=seconds)
        except BaseException:
            self.kill()
            raise
        return time.monotonic() - began

    def launch(self) -> None:
        """Start the process on the same ports and data, and wait for nothing."""
        assert self.process is None, "already running"
        self.directory.mkdir(parents=True, exist_ok=True)
        with self.log_path.open("ab") as log:
            self.process = subprocess.Popen(
                self.command_line(),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self.directory,
                env={**os.environ, "PYTHONSAFEPATH": "1"},
            )
        atexit.register(self.kill)

    def wait_until_leading(self, *, seconds: float = 40.0) -> None:
        """Wait until the agent leads and its own node is in the catalog."""
        try:
            for _ in attempts("a leader", seconds=seconds):
                self.check_running()
                try:
                    leader = self.request("GET", "/v1/status/leader", timeout=2.0)
                    nodes = self.request("GET", "/v1/catalog/nodes", timeout=2.0)
                except OSError, http.client.HTTPException:
                    continue
                if leader.status == 200 and leader.json() and nodes.status == 200:
                    names = {node["Node"] for node in nodes.json() or []}
                    if self.name in names and not self._awaits_root():
                        return
        except TimeoutError as error:
            message = f"{self.name}: {error}\n{self.log()}"
            raise ProcessFailed(message) from error

    def wait_until_registered(self) -> None:
        """Wait for the leader's ``serfHealth`` and the first sync; either creates the node.

        A later sync would remove what a test adds to the node. ACLs or a migration can prevent the
        sync, so a timeout is no error. Consul can take minutes, and is not waited for.
        """

        def is_registered() -> bool:
            node = self.request("GET", f"/v1/catalog/node/{self.name}")
            checks = self.request("GET", f"/v1/health/node/{self.name}")
            found = node.json() if node.status == 200 else None
            return bool(found and found["Node"]["TaggedAddresses"]) and "serfHealth" in checks.text

        if not self._is_consul:
            with suppress(TimeoutError):
                wait_for("the agent's registration", is_registered, seconds=10.0)

    def _awaits_root(self) -> bool:
        """Whether it was given the built-in CA, which a leader sets up after its election."""
        if self.durable and not any(str(word).startswith(MESH) for word in self.arguments):
            return False
        roots = self.request("GET", "/v1/connect/ca/roots")
        return roots.status == 200 and not roots.json()["ActiveRootID"]

    def check_running(self) -> None:
        """Raise :class:`ProcessFailed` when the process has ended by itself."""
        assert self.process is not None, "not started"
        code = self.process.poll()
        if code is not None:
            self.process = None
            message = f"{self.name} ended with exit code {code}\n{self.log()}"
            raise ProcessFailed(message)

    def stop(self, *, seconds: float = 20.0) -> int:
        """Ask it to end (SIGTERM) and return its exit code; kill it when it does not."""
        assert self.process is not None, "not running"
        process = self.process
        process.send_signal(signal.SIGTERM)
        try:
            code = process.wait(timeout=seconds)
        except subprocess.TimeoutExpired as error:
            self.kill()
            message = f"{self.name} did not end within {seconds} s of SIGTERM\n{self.log()}"
            raise ProcessFailed(message) from error
        self.process = None
        atexit.unregister(self.kill)
        return code

    def kill(self) -> None:
        """SIGKILL, as a crash would; nothing happens when it is not running."""
        process, self.process = self.process, None
        if process is not None:
            process.kill()
            process.wait()
        atexit.unregister(self.kill)

    def pause(self) -> None:
        """Stop it from using the processor (SIGSTOP) until :meth:`resume`."""
        assert self.process is not None, "not running"
        self.process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        assert self.process is not None, "not running"
        self.process.send_signal(signal.SIGCONT)

    def cpu_time(self) -> float:
        """Seconds of processor time that the process has had, in the kernel too."""
        assert self.process is not None, "not running"
        stat = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(stat[11]) + int(stat[12])) / os.sysconf("SC_CLK_TCK")

    def resident_bytes(self) -> int:
        """Resident memory, in bytes."""
        assert self.process is not None, "not running"
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        line = next(line for line in status.splitlines() if line.startswith("VmRSS:"))
        return int(line.split()[1]) * 1024

    def log(self, *, lines: int = 60) -> str:
        """The last lines it wrote, for a failure's message."""
        if not self.log_path.exists():
            return "(no log)"
        text = self.log_path.read_text(errors="replace").splitlines()
        return "\n".join([f"--- log of {self.name}, last lines ---", *text[-lines:]])

    def request(
        self,
        method: str,
        path: str,
        body: bytes | str | None = None,
        headers: Mapping[str, str] | None = None,
        *,
        timeout: float = 15.0,
    ) -> Response:
        """One request on a connection of its own."""
        connection = http.client.HTTPConnection(self.host, self.ports.http, timeout=timeout)
        try:
            payload = body.encode() if isinstance(body, str) else body
            connection.request(method, path, body=payload, headers=dict(headers or {}))
            answer = connection.getresponse()
            content = answer.read()
        finally:
            connection.close()
        names = {name.lower(): value for name, value in answer.getheaders()}
        return Response(answer.status, names, content)

    def get(self, path: str) -> Any:
        """The JSON of a successful GET."""
        answer = self.request("GET", path)
        assert answer.status == 200, (path, answer.status, answer.text)
        return answer.json()

    def put(self, path: str, body: object = None) -> Response:
        """A successful PUT; anything but bytes and text is sent as JSON."""
        payload = body if isinstance(body, bytes | str | None) else json.dumps(body)
        answer = self.request("PUT", path, payload)
        assert answer.status == 200, (path, answer.status, answer.text)
        return answer


def lictor(directory: Path, *, name: str = "lictor-node", arguments: Sequence[str] = ()) -> Agent:
    """An agent of ours, not yet started."""
    return Agent(name, lictor_command(), directory, arguments)


def consul(directory: Path, *, name: str = "consul-node", arguments: Sequence[str] = ()) -> Agent:
    """A real Consul, not yet started.

    Raises:
        ProcessFailed: there is none on this machine.
    """
    binary = consul_binary()
    if binary is None:
        raise ProcessFailed("no real Consul on this machine; see tests/acceptance/get_peers.sh")
    return Agent(name, [binary], directory, arguments)


def new_agent(directory: Path, **options: object) -> Agent:
    """The agent under test, not yet started."""
    if os.environ.get("ACCEPTANCE_AGENT") == "consul":
        return consul(directory, **options)
    return lictor(directory, **options)
