"""A leader's catalog mirror in virtual time, between a state machine and a model of Consul.

The model does what ``tests/acceptance/migration/test_catalog_mirror.py`` finds a real one to do.
"""

import asyncio
import json
import re
from types import SimpleNamespace
from unittest.mock import patch
from urllib.parse import parse_qs, unquote

import msgspec
from msgspec.structs import replace

from lictor.client.http.keep_alive import Response
from lictor.registry.membership.events import Member, MemberStatus
from lictor.registry.migration.catalog.mirror import CatalogMirror
from lictor.registry.migration.consul import ConsulClient, ConsulUnreachable
from lictor.registry.migration.context import Context
from lictor.registry.model.acl import MANAGEMENT_ID
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.commands.txn import ApplyOperations, CheckOperation
from lictor.registry.model.migration.record import ConsulAccess, Migration
from lictor.registry.model.records import HealthCheck, NodeService
from lictor.runtime.tasks import TaskSet, cancel_and_wait
from support.catalog import Log, check, node, uid

LATENCY = 0.01
REAP_DELAY = 2.0
ALIVE, LEAVING, LEFT, FAILED = 1, 2, 3, 4
SERVER_TAGS, CLIENT_TAGS = {"role": "consul"}, {"role": "node", "id": uid(1)}
UNSTAMPED = {"CreateIndex": 0, "ModifyIndex": 0}


class Catalog(Log):
    def register(self, name, service=None, *checks, **fields):
        self.commit(RegisterEntity(node(name, **fields), service, checks))

    def set_liveness(self, name, status="passing", **fields):
        self.register(name, None, check(name, "serfHealth", status=status), **fields)

    def instances(self, name):
        return {row.service.id: row.service for row in self.state.services.by("node", name)}

    def statuses(self, name):
        return {each.check_id: each.status for each in self.state.checks.by("node", name)}

    def has(self, name):
        return name in self.state.nodes.rows


class ModelConsul(Catalog):
    def __init__(self, clock):
        super().__init__()
        self.clock, self.tasks = clock, TaskSet()
        self.members = {"server": ALIVE}
        self.writes = 0
        self.is_down = False
        self.is_management, self.token_index = True, 1
        self.refused_instances = set()
        self.before_request = lambda _path: None
        self.set_liveness("server")

    def set_management(self, *, is_granted):
        self.is_management = is_granted
        self.token_index += 1

    async def request(self, method, target, *, body=b"", **_):
        path, _, query = target.removeprefix("/v1/").partition("?")
        options = {name: value for name, [value] in parse_qs(query).items()}
        await self.clock.sleep(LATENCY)
        while options.get("index") == str(self.index) and not self.is_down:
            await self.clock.sleep(0.1)
        self.before_request(path)
        if self.is_down:
            raise ConsulUnreachable("down")
        if method == "GET":
            status, value = self._read(unquote(path), options.get("filter", ""))
        else:
            self.writes += 1
            status = self._write(path, json.loads(body or "{}")) if self.is_management else 403
            value = None
        return Response(status, {"x-consul-index": str(self.index)}, msgspec.json.encode(value))

    def _read(self, path, filter_):
        route, _, last = path.rpartition("/")
        if path == "acl/token/self":
            policies = [{"ID": MANAGEMENT_ID}] if self.is_management else []
            return 200, {"AccessorID": "a", "Policies": policies, "ModifyIndex": self.token_index}
        if path == "agent/members":
            return 200, [
                {
                    "Name": name,
                    "Status": status,
                    "Tags": SERVER_TAGS if name == "server" else CLIENT_TAGS,
                }
                for name, status in self.members.items()
            ]
        nodes = self.state.nodes.rows if self.is_management else {}
        if route == "internal/ui/node":
            return (200, self._dump(last)) if last in nodes else (404, None)
        if route == "catalog/node":
            return 200, next(({"Node": it} for it in nodes.values() if it.id == last), None)
        wanted = "".join(chr(int(code, 16)) for code in re.findall(r"\{(\w+)\}", filter_))
        return 200, [self._dump(name) for name in nodes if wanted in {"", name}]

    def _dump(self, name):
        return msgspec.to_builtins(self.state.nodes.rows[name]) | {
            "Services": list(self.instances(name).values()),
            "Checks": list(self.state.checks.by("node", name)),
        }

    def _write(self, path, body):
        if path == "catalog/register":
            return self._register(body)
        if path == "catalog/deregister":
            self.commit(DeregisterEntity(body["Node"]))
        elif path == "txn":
            assert len(body) <= 64
            self.commit(*map(_command, body))
        else:
            name = path.removeprefix("agent/force-leave/")
            assert self.members.pop(name) in {LEFT, FAILED}
            self.tasks.start(self._reap(name))
        return 200

    def _register(self, body):
        service = None
        if "Service" in body:
            service = msgspec.convert(body["Service"] | UNSTAMPED, NodeService)
            service = replace(service, locality=None)  # it stands for any field that is dropped
            if service.id in self.refused_instances:
                return 500
        checks = tuple(msgspec.convert(each | UNSTAMPED, HealthCheck) for each in body["Checks"])
        record = node(body["Node"], id=body["ID"], address=body["Address"], meta=body["NodeMeta"])
        command = RegisterEntity(record, service, checks, body["SkipNodeUpdate"])
        return 500 if isinstance(self.do(command), Exception) else 200

    async def _reap(self, name):
        """The leader learns of a prune by gossip, and deletes the node for each of two events."""
        for delay in (REAP_DELAY, 0.2):
            await self.clock.sleep(delay)
            self.commit(DeregisterEntity(name))


def _command(step):
    if operation := step.get("Service"):
        return DeregisterEntity(operation["Node"], service_id=operation["Service"]["ID"])
    found = step["Check"]["Check"]
    if step["Check"]["Verb"] == "cas":
        created = check(found["Node"], found["CheckID"], status=found["Status"])
        return ApplyOperations((CheckOperation("cas", created),))
    return DeregisterEntity(found["Node"], check_id=found["CheckID"])


class Leader(Context):
    """A context without a server. ``old`` is Consul's catalog, and ``new`` is Lictor's."""

    def __init__(self, world):
        self.id, self.datacenter, self.runtime = "m", "dc1", world.host("leader").runtime
        self.config = SimpleNamespace(acl=SimpleNamespace(enabled=True))
        self.clock = self.runtime.clock
        self.old, self.new = ModelConsul(self.clock), Catalog()
        self.machine = self.new.machine
        access = ConsulAccess(addresses=("http://consul:8500",))
        self.consul = ConsulClient(self.runtime, access)
        self.state.migration.extend([Migration(id=self.id, phase="mirroring", consul=access)])
        self.problems, self.synced_at, self.pool = {}, {}, {}
        self.members = self.pool.values
        self.task = None
        self._patch = patch.object(ConsulClient, "request", self.old.request)

    async def __aenter__(self):
        self._patch.start()
        await self.elect()
        return self

    async def __aexit__(self, *_):
        self._patch.stop()
        await self.stop()
        await cancel_and_wait(*self.old.tasks)

    async def elect(self):
        """End the current leader's term, and begin another's."""
        await self.stop()
        self.mirror = CatalogMirror(self)
        self.task = asyncio.create_task(self.mirror.run())

    async def stop(self):
        task, self.task = self.task, None
        if task is not None and task.done():
            task.result()
        await cancel_and_wait(task)

    async def settle(self, seconds=2.0):
        await self.clock.sleep(seconds)

    async def write(self, command, origin=SERVER):
        await self.clock.sleep(LATENCY)
        return self.new.commit(command)

    async def force_leave(self, name, *, prune):
        assert prune
        del self.pool[name]

    def set_member(self, name, status=MemberStatus.ALIVE, node_id=""):
        self.pool[name] = Member(name, "10.0.0.1", 8301, {"id": node_id}, status)
