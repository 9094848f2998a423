"""An agent without a cluster: the shipped HTTP API over a state in memory.

Raft is left out and nothing else: commands go through the same encoding and the same apply.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from random import Random
from typing import Any

import msgspec

from lictor.connect.intentions.flows import Flow
from lictor.registry.errors import NoLeader, NotFound, RegistryError
from lictor.registry.http.api.table import GROUPS
from lictor.registry.http.routing.interfaces import HTTPConfig
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.http.server.server import HTTPServer
from lictor.registry.model.commands.base import SERVER, Origin
from lictor.registry.model.commands.catalog import RegisterEntity
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.format_version import FORMAT_VERSION
from lictor.registry.model.operator.audit import ReportAudit
from lictor.registry.model.operator.union import AnyOperatorRequest
from lictor.registry.model.questions.base import Mode, Question
from lictor.registry.model.records import SERF_HEALTH, Session
from lictor.registry.queries.answer import Answer
from lictor.registry.rpc.protocol import Area
from lictor.registry.server.traffic.flows import FlowBatcher, Retention
from lictor.runtime.interfaces import Runtime
from lictor.runtime.system import system_runtime
from support.catalog import Log, check, node, service

NODE = node(
    "n1",
    id="76b5e6a2-9739-0db7-67f7-51f904628fea",
    address="127.0.0.1",
    tagged_addresses={
        "lan": "127.0.0.1",
        "lan_ipv4": "127.0.0.1",
        "wan": "127.0.0.1",
        "wan_ipv4": "127.0.0.1",
    },
    meta={"consul-network-segment": ""},
)
CONSUL = service(
    "consul",
    tags=(),
    meta={
        "raft_version": "3",
        "serf_protocol_current": "2",
        "serf_protocol_max": "5",
        "serf_protocol_min": "1",
        "version": "1.8.7:",
    },
    port=8300,
)
SERF = check(
    "n1",
    SERF_HEALTH,
    name="Serf Health Status",
    output="Agent alive and reachable",
    service_tags=(),
)


class MemoryServer(Log):
    """What the HTTP API needs of the servers, over one state."""

    def __init__(self, runtime: Runtime) -> None:
        super().__init__()
        self._runtime = runtime
        self.leads = True
        self.origins: list[Origin] = []
        self.reads = 0
        self.leases = True
        self.confirmations = 0
        self.contact = 0.0
        self.missing = 0.0
        self.flows = FlowBatcher(
            self.machine, runtime.clock, self.write, Retention(max_age=1e10, period=0.0)
        )
        self.operator_requests: list[AnyOperatorRequest] = []
        self.results: dict[type[AnyOperatorRequest], Any] = {}
        """What operators' orders come to; an exception is raised."""

    def apply(self, command: AnyCommand, origin: Origin = SERVER) -> object:
        """Apply ``command`` at the next index; its result, or its error raised."""
        self.origins.append(origin)
        self.time = int(self._runtime.clock.wall() * 1e9)
        return self.commit(command, origin=origin)

    async def write(self, command: AnyCommand, origin: Origin = SERVER) -> object:
        if not self.leads:
            raise NoLeader("No cluster leader")
        return self.apply(command, origin)

    def propose(self, command: AnyCommand, origin: Origin) -> asyncio.Future[object] | None:
        if not self.leads:
            return None
        done: asyncio.Future[object] = asyncio.get_running_loop().create_future()
        try:
            done.set_result(self.apply(command, origin))
        except RegistryError as error:
            done.set_exception(error)
        return done

    def outcome(self, proposed: asyncio.Future[object]) -> object:
        return proposed.result()

    def ask(self, question: Question) -> Answer:
        if not self.leads:
            raise NoLeader("No cluster leader")
        return self.answers.get(question)

    def try_read(self, question: Question, mode: Mode = "default") -> Answer | None:
        if mode == "stale" or (mode == "default" and self.may_answer()):
            answers = self.machine.answers
            return answers.cached(question) or answers.compute(question, watched=False)
        return None

    async def read(
        self, question: Question, *, mode: Mode = "default", index: int = 0, wait: float = 0.0
    ) -> Answer:
        self.reads += 1
        if not self.leads and mode != "stale":
            raise NoLeader("No cluster leader")
        until = self._runtime.clock.now() + (wait or 300.0)
        answer = self.answers.get(question)
        while index and answer.index <= index:
            answer.watchers += 1
            try:
                woken = await self._runtime.clock.wait(answer.changed(), until=until)
            finally:
                answer.watchers -= 1
            if not woken:
                return answer
            answer = self.answers.get(question)
        return answer

    async def report(self, flows: Sequence[Flow]) -> None:
        self.flows.note(flows)
        self.flows.lead()

    async def operate(self, order: AnyOperatorRequest) -> Any:
        if not isinstance(order, ReportAudit):
            self.operator_requests.append(order)
        result = self.results.get(type(order), NoLeader("No cluster leader"))
        if isinstance(result, Exception):
            raise result
        return result

    async def refresh(self) -> None:
        pass

    async def areas(self) -> list[Area]:
        return [Area("dc1")]

    def may_answer(self) -> bool:
        return self.leads and self.leases

    def may_be_stale(self) -> bool:
        return True

    async def confirm(self, mode: Mode = "default") -> None:
        self.confirmations += 1
        await asyncio.sleep(0)
        if not self.leads and mode != "stale":
            raise NoLeader("No cluster leader")

    async def renew_session(self, session: str) -> Session:
        found = self.state.sessions.rows.get(session)
        if found is None:
            message = f"Session id '{session}' not found"
            raise NotFound(message)
        return found

    @property
    def known_leader(self) -> bool:
        return self.leads

    format_version = FORMAT_VERSION

    @property
    def leader_address(self) -> str:
        return "127.0.0.1:8300" if self.leads else ""

    @property
    def last_contact(self) -> float:
        return self.contact

    @property
    def disconnected_for(self) -> float:
        return self.missing

    def peers(self) -> list[str]:
        return ["127.0.0.1:8300"]


class MemoryAgent:
    """An HTTP server on loopback over a :class:`MemoryServer`."""

    def __init__(
        self,
        *,
        runtime: Runtime | None = None,
        agent: Any = None,
        server: MemoryServer | None = None,
        groups: Iterable[RouteTable] = GROUPS,
        process: Any = None,
        names: Any = None,
        **config: Any,
    ) -> None:
        self.runtime = runtime or replace(system_runtime(), rng=Random(7))
        self.server = server or MemoryServer(self.runtime)
        if not self.server.index:
            # as a server comes up: the leader notes the node, the agent completes it
            bare = msgspec.structs.replace(NODE, tagged_addresses=None, meta=None)
            self.server.apply(RegisterEntity(node=bare, service=CONSUL, checks=(SERF,)))
            self.server.apply(RegisterEntity(node=NODE))
        self.config = HTTPConfig(**{"node_name": NODE.name, "node_id": NODE.id, **config})
        self.http = HTTPServer(
            self.config,
            runtime=self.runtime,
            server=self.server,
            agent=agent,
            groups=groups,
            process=process,
            names=names,
        )
        self.address = ("127.0.0.1", 0)

    async def __aenter__(self) -> MemoryAgent:
        listener = await self.http.serve("127.0.0.1", 0)
        self.address = listener.address
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.http.close(grace=0.05)

    async def connect(self) -> Client:
        """A connection of one's own."""
        return Client(*await asyncio.open_connection(*self.address))

    async def request(
        self,
        method: str,
        path: str,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Received:
        """One request on a connection of its own."""
        client = await self.connect()
        try:
            return await client.request(method, path, body, headers)
        finally:
            await client.close()

    async def get(self, path: str, **headers: str) -> Received:
        return await self.request("GET", path, headers=headers)

    async def put(self, path: str, body: bytes = b"") -> Received:
        return await self.request("PUT", path, body)


class Received:
    """A response as it came: status, header lines in order, body."""

    def __init__(self, head: bytes, body: bytes) -> None:
        first, *lines = head.decode().removesuffix("\r\n\r\n").split("\r\n")
        self.status = int(first.split()[1])
        self.lines = lines
        self.headers = dict(line.split(": ", 1) for line in lines)
        self.body = body

    @property
    def text(self) -> str:
        return self.body.decode()


class Client:
    """One connection, raw."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    def send(self, data: bytes) -> None:
        self.writer.write(data)

    async def request(
        self,
        method: str,
        path: str,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Received:
        self.send(head(method, path, body, headers) + (body or b""))
        return await self.receive(with_body=method != "HEAD")

    async def receive(self, *, with_body: bool = True) -> Received:
        """The next response."""
        top = await self.reader.readuntil(b"\r\n\r\n")
        received = Received(top, b"")
        length = received.headers.get("Content-Length")
        if not with_body:
            return received
        received.body = (
            await self.reader.read()
            if length is None
            else await self.reader.readexactly(int(length))
        )
        return received

    async def close(self) -> None:
        self.writer.close()


def head(
    method: str,
    path: str,
    body: bytes | None = None,
    headers: Mapping[str, str] | Sequence[tuple[str, str]] | None = None,
) -> bytes:
    """The head of a request."""
    lines = [f"{method} {path} HTTP/1.1", "Host: agent"]
    lines += [f"{name}: {value}" for name, value in dict(headers or {}).items()]
    if body is not None:
        lines.append(f"Content-Length: {len(body)}")
    return ("\r\n".join(lines) + "\r\n\r\n").encode()
