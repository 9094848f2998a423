"""A leader's cutover in virtual time, between a state machine and a model of Consul."""

import asyncio
import hashlib
import json
from contextlib import asynccontextmanager

import msgspec

from lictor.client.http.keep_alive import Response
from lictor.registry.migration.consul import ConsulUnreachable
from lictor.registry.migration.context import Context
from lictor.registry.migration.cutover.cutover import Cutover
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.commands.kv import LockKey
from lictor.registry.model.commands.sessions import CreateSession
from lictor.registry.model.migration.cutover import CutoverOptions
from lictor.registry.model.migration.record import MIRROR_CHECK, ConsulAccess, Migration
from lictor.registry.snapshots.archive import Meta, packed
from lictor.runtime.tasks import cancel_and_wait
from support.catalog import SECOND, Log, check, node, session, uid
from support.consul_snapshots import pack, record

HEAD_START = 1_000_000
LATENCY = 0.01


class ModelConsul:
    """What the cutover uses of ``ConsulClient``. Its keys and sessions are in a state of ours."""

    def __init__(self, clock):
        self.clock, self.log = clock, Log()
        self.members = [{"Name": "old", "Addr": "", "Status": 1, "Tags": {"role": "consul"}}]
        self.records = []
        """Further records of its snapshots."""
        self.after_snapshot = lambda: None
        self.is_down = False
        for name in ("host", "old"):
            self.commit(RegisterEntity(node(name), checks=(check(name, MIRROR_CHECK),)))

    def commit(self, *commands):
        self.log.time = int(self.clock.wall() * SECOND)
        return self.log.commit(*commands)

    def lock(self, key, number, on="host", **fields):
        holder = session(uid(number), on, node_checks=(MIRROR_CHECK,), **fields)
        assert self.commit(CreateSession(holder), lock(key, number))

    async def read(self, target, **_):
        return await self.request("GET", target)

    async def read_json(self, target, kind):
        return msgspec.json.decode((await self.read(target)).body, type=kind)

    async def request(self, _method, target, body=b""):
        await self.clock.sleep(LATENCY)
        if self.is_down:
            raise ConsulUnreachable("down")
        state, group = self.log.state, target.split("/")[2]
        if group == "snapshot":
            archive = self.archive()
            self.after_snapshot()
            return Response(200, {}, archive)
        if group == "agent":
            return Response(200, {}, json.dumps(self.members).encode())
        if group == "txn":
            return self.check_locks([step["KV"]["Key"] for step in json.loads(body)[:-1]])
        status, table = (404, state.kv) if group == "kv" else (200, state.sessions)
        return Response(status, {"x-consul-index": str(table.index or 1)}, b"")

    def check_locks(self, keys):
        assert len(keys) < 64
        if any(key.startswith("/") for key in keys):
            return Response(400, {}, b"a bad name")
        delays, now = self.log.state.lock_delays, self.clock.wall() * SECOND
        failed = [number for number, key in enumerate(keys) if delays.get(key, 0) > now]
        errors = [{"OpIndex": number} for number in (*failed, len(keys))]
        return Response(409, {}, json.dumps({"Errors": errors}).encode())

    def archive(self):
        state = self.log.state
        parts = [pack({"LastIndex": state.index})]
        parts += [record(3, msgspec.to_builtins(each)) for each in state.sessions.rows.values()]
        parts += self.records
        for entry in state.kv.rows.values():
            parts.append(
                record(2, {"Session": ""} | msgspec.to_builtins(entry, builtin_types=[bytes]))
            )
        for key in state.kv.deleted_keys(""):
            parts.append(record(5, {"Key": key, "ModifyIndex": state.kv.tombstone_of(key)}))
        content = b"".join(parts)
        digest = hashlib.sha256(content).hexdigest()
        return b"".join(packed(Meta(size=len(content)), [content], sha256=digest, wall=0))


class Leader(Context):
    """A context without a server. It also stands for the forwarder, mirror and replicator."""

    def __init__(self, world):
        self.id, self.runtime = "m", world.host("leader").runtime
        self.clock, self.log = self.runtime.clock, Log()
        self.machine, self.consul = self.log.machine, ModelConsul(self.clock)
        self.problems, self.synced_at, self.differences = {}, {}, []
        self.is_holding, self.holds = False, 0
        self.state.offset = self.state.restored_at = HEAD_START
        self.log.with_history()
        self.commit(RegisterEntity(node("host"), checks=(check("host", "serfHealth"),)))
        access = ConsulAccess(addresses=("http://consul",))
        self.state.migration.extend([Migration(id=self.id, phase="mirroring", consul=access)])
        self.task = None

    async def __aenter__(self):
        await self.elect()
        return self

    async def __aexit__(self, *_):
        if self.task.done():
            self.task.result()
        await cancel_and_wait(self.task)

    async def elect(self):
        """End the current leader's term, and begin another's."""
        await cancel_and_wait(self.task)
        self.problems.clear()
        self.cutover = Cutover(self, self, self, self.hold)
        self.task = asyncio.create_task(self.cutover.run())

    def commit(self, *commands):
        self.log.time = int(self.clock.wall() * SECOND)
        return self.log.commit(*commands)

    async def write(self, command, origin=SERVER):
        await self.clock.sleep(LATENCY)
        return self.commit(command)

    @asynccontextmanager
    async def hold(self):
        self.is_holding = True
        self.holds += 1
        try:
            yield
        finally:
            self.is_holding = False

    async def catch_up(self):
        await self.clock.sleep(LATENCY)

    async def release(self):
        await self.write(DeregisterEntity("old"))

    async def compare(self):
        return self.differences

    async def begin(self, **options):
        await self.cutover.begin(CutoverOptions(**options), SERVER)

    async def finish(self, **options):
        """Run an attempt to its end, and return why it failed."""
        await self.begin(**options)
        for _ in range(1000):
            await self.clock.sleep(0.1)
            if self.migration.phase != "finishing":
                assert not self.is_holding
                return self.migration.cutover.failure
        raise AssertionError("the attempt does not end")

    def can_lock(self, key):
        return self.commit(CreateSession(session(uid(99), "host")), lock(key, 99))


def lock(key, number):
    return LockKey(key=key, value=b"held", flags=7, session=uid(number))
