"""Servers without Raft in a simulated world, and client agents of them."""

from __future__ import annotations

import asyncio

from msgspec.structs import replace

from lictor.registry.client.client import RemoteServers
from lictor.registry.errors import NoLeader, RegistryError
from lictor.registry.fsm.fsm import FSM
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.kv import SetKey
from lictor.registry.model.commands.log_entry import Entry, encode
from lictor.registry.model.questions.wrappers import WithToken
from lictor.registry.model.server_tags import ServerInfo
from lictor.registry.queries.evaluator import Evaluator
from lictor.registry.rpc.callee import Callee
from lictor.registry.rpc.codec import encoded, failed, question_of, returned
from lictor.registry.rpc.listener import PortMultiplexer
from lictor.registry.rpc.protocol import Fence, Read, Reading
from lictor.registry.rpc.versions import VERSIONS
from lictor.registry.rpc.watch_table import WatchTable
from lictor.runtime.admission import AdmissionControl
from lictor.runtime.rejections import Rejections

from .calls import PORT, Raft, calling, make_handshake


class FakeServer:
    """One server: it follows the cluster's log, by itself or on request."""

    def __init__(self, cluster, name):
        self.cluster = cluster
        self.host = cluster.world.host(name)
        self.begin_anew()
        self.watches = WatchTable(lambda: self.answers.watched_bytes)
        self.lags = False
        self.leader = True
        self.silent = False
        self.versions = VERSIONS
        self.pace = 0.001
        """Seconds that a read index takes."""
        self.calls = []
        self.callees = []

    def begin_anew(self):
        """Have an empty state."""
        self.machine = FSM()
        self.evaluator = Evaluator(self.machine.answers, self.host.runtime)
        self.applied_index = 0

    @property
    def answers(self):
        return self.machine.answers

    @property
    def known_leader(self):
        return self.leader

    @property
    def last_contact(self):
        return 0.0 if self.leader else 1.5

    @property
    def address(self):
        return f"{self.host.address}:{PORT}"

    def follow(self):
        """Apply what is in the log and not here."""
        new = self.cluster.log[self.applied_index :]
        first = self.applied_index + 1
        self.applied_index = len(self.cluster.log)
        self.machine.apply([(first + at, entry) for at, entry in enumerate(new)])

    def scoped_question(self, call):
        question, settings = question_of(call), self.cluster.acl_settings
        return question if settings is None else WithToken(question, call.secret, settings)

    def may_answer(self):
        return False

    def may_be_stale(self):
        return not self.silent

    async def confirm(self, mode="default"):
        if self.silent:
            await asyncio.get_running_loop().create_future()
        if mode == "stale":
            return
        if not self.leader:
            raise NoLeader("No cluster leader")
        await asyncio.sleep(self.pace)
        self.follow()

    async def handle(self, call):
        self.calls.append(call)
        if isinstance(call, Read):
            try:
                await self.confirm(call.mode)
                answer = self.answers.get(self.scoped_question(call))
            except RegistryError as error:
                return failed(error)
            reading = Reading(answer.index, self.leader, self.last_contact, encoded(answer.value))
            return returned(replace(reading, filtered=answer.filtered))
        assert not isinstance(call, Fence)
        return returned(self.cluster.apply(call.command))

    def callee(self, arrival):
        ours = make_handshake(self.host.runtime, versions=self.versions)
        callee = Callee(self.handle, ours, arrival, self)
        self.callees.append(callee)
        return callee

    async def serve(self):
        gate = PortMultiplexer(AdmissionControl(Rejections(self.host.runtime.clock)))
        gate.open(raft=Raft, calls=self.callee)
        await self.host.runtime.network.serve_stream(gate, self.host.address, PORT)


class FakeCluster:
    """Some servers with one log."""

    def __init__(self, world, *names):
        self.world = world
        self.log = []
        self.acl_settings = None
        self.servers = {name: FakeServer(self, name) for name in names}

    def apply(self, command):
        entry = Entry(int(self.world.now * 1e9), SERVER, command)
        self.log.append(encode(entry))
        for server in self.servers.values():
            if not server.lags:
                server.follow()
        return True

    def enable_acls(self, settings):
        self.acl_settings = settings

    def follower(self):
        """A server that no client knows, and that follows the log only on request."""
        server = FakeServer(self, "follower")
        server.follow()
        return server

    def put(self, key, value):
        self.apply(SetKey(key, value))

    async def client(self, name="client", **options):
        """Start the servers, and :meth:`connect` a client."""
        for server in self.servers.values():
            await server.serve()
        return await self.connect(name, **options)

    async def connect(self, name, **options):
        """A client agent's view of those servers that are alive."""
        host = self.world.host(name)
        infos = [
            ServerInfo(
                name=each, node_id="", datacenter="dc1", address=server.host.address, port=PORT,
                raft_id=1, expect=1, bootstrap=False, version="1.8.7",
            )
            for each, server in self.servers.items()
        ]  # fmt: skip
        return RemoteServers(
            host.runtime, lambda: infos, callers=calling(self.world), hold=7.0, **options
        )

    @property
    def watches(self):
        return sum(server.watches.count for server in self.servers.values())

    @property
    def fences(self):
        return sum(
            isinstance(call, Fence) for server in self.servers.values() for call in server.calls
        )
