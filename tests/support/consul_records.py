"""A replicator in virtual time, with a Consul that is a few dictionaries of JSON records."""

import asyncio
import json
from collections import defaultdict
from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace
from urllib.parse import parse_qs, urlsplit

from lictor.client.http.keep_alive import Response
from lictor.connect.ca import authority
from lictor.registry.migration.consul import ConsulClient, ConsulUnreachable
from lictor.registry.migration.context import Context
from lictor.registry.migration.replication import stored_form
from lictor.registry.migration.replication.replicator import Replicator
from lictor.registry.model.acl import MANAGEMENT_ID
from lictor.registry.model.migration.record import ConsulAccess, Migration
from lictor.runtime.tasks import cancel_and_wait
from support.catalog import Log, uid
from support.consul_snapshots import archive, record

OWN = uid(999_999)
"""The accessor ID of the migration's token."""
CLUSTER_ID = uid(77)
FETCHED = {"acl/token": "acl/tokens", "acl/policy": "acl/policies"}


class RecordsConsul(ConsulClient):
    """Answers as Consul does, in place of the network."""

    def __init__(self, runtime):
        super().__init__(runtime, ConsulAccess())
        self.lists = defaultdict(dict)
        """By path below ``/v1``, the records by key."""
        self.indexes = defaultdict(lambda: 1)
        self.requests = []
        self.before = {}
        """By path, what happens at a read that is no watch. It may return the response."""
        self.is_down = False
        self.provider = "consul"
        self.version, self.experiments = "1.18.0", ["v2dns"]
        self.keys = []
        self._changed = asyncio.Event()
        self.token(999_999, Policies=[{"ID": MANAGEMENT_ID}])
        self.rotate()

    def put(self, path, key, fields):
        """Write a record, or delete it if ``fields`` is ``None``."""
        self.indexes[path] = index = max(self.indexes.values(), default=1) + 1
        old = self.lists[path].pop(key, {})
        if fields is not None:
            indexes = {"CreateIndex": old.get("CreateIndex", index), "ModifyIndex": index}
            self.lists[path][key] = fields | indexes
        self._changed.set()
        self._changed = asyncio.Event()
        return key

    def token(self, number, **fields):
        ids = {"AccessorID": uid(number), "SecretID": f"secret-{number}"}
        plain = {"Description": "", "Local": False, "CreateTime": "2024-01-01T02:00:00.5+02:00"}
        return self.put("acl/tokens", uid(number), ids | plain | fields)

    def policy(self, number, rules):
        fields = {"ID": uid(number), "Name": f"p{number}", "Description": "", "Rules": rules}
        return self.put("acl/policies", uid(number), fields)

    def entry(self, kind, name, **fields):
        return self.put("config/", (kind, name), {"Kind": kind, "Name": name, **fields})

    def rotate(self):
        label = str(len(self.keys))
        settings = authority.Settings()
        root = authority.new_root(settings, cluster_id=CLUSTER_ID, label=label, serial=1, now=10**9)
        self.keys.append(root.private_key)
        for old in self.lists["connect/ca/roots"].values():
            old["Active"] = False
        fields = {"ID": root.id, "Name": label, "RootCert": root.certificate, "Active": True}
        return self.put("connect/ca/roots", root.id, fields)

    async def request(self, method, target, **_):
        assert method == "GET"
        await asyncio.sleep(0.001)
        url = urlsplit(target)
        path, query = url.path.removeprefix("/v1/"), parse_qs(url.query)
        table = "config/" if path.startswith("config/") else path
        wait = int(query.get("wait", ["0s"])[0][:-1])
        with suppress(TimeoutError):
            async with asyncio.timeout(wait):
                while wait and self.indexes[table] <= int(query["index"][0]):
                    await self._changed.wait()
        if self.is_down:
            raise ConsulUnreachable("Consul is down")
        self.requests.append(path)
        if wait <= 1 and isinstance(response := self.before.get(path, bool)(), Response):
            return response
        if path == "snapshot":
            return Response(200, {}, self._snapshot())
        if (value := self._value(path)) is None:
            return Response(403, {}, b"ACL not found")
        headers = {"x-consul-index": str(self.indexes[table])}
        return Response(200, headers, json.dumps(value).encode())

    def _value(self, path):
        route, _, key = path.rpartition("/")
        if route in FETCHED:
            return self.lists[FETCHED[route]].get(OWN if key == "self" else key)
        if path == "agent/self":
            own = {"Datacenter": "dc1", "NodeName": "s", "NodeID": "s", "Version": self.version}
            settings = {"Experiments": self.experiments}
            return {"Config": own | {"Server": True}, "DebugConfig": settings}
        if route == "config":
            return [each for each in self.lists["config/"].values() if key in {"", each["Kind"]}]
        records = list(self.lists[path].values())
        if path == "connect/ca/configuration":
            return {"Provider": self.provider, "Config": {}, "CreateIndex": 1, "ModifyIndex": 1}
        if path == "connect/ca/roots":
            domain = f"{CLUSTER_ID}.consul"
            return {"ActiveRootID": records[-1]["ID"], "TrustDomain": domain, "Roots": records}
        unlisted = {"SecretID", "Rules"} if path in FETCHED.values() else ()
        return [{name: each[name] for name in each if name not in unlisted} for each in records]

    def _snapshot(self):
        return archive(
            *(record(14, {"PrivateKey": key}) for key in self.keys),
            *(record(17, stored_form.token(each)) for each in self.lists["acl/tokens"].values()),
            *(record(19, each) for each in self.lists["acl/policies"].values()),
        )


class Following:
    """Lictor's state, its Consul, and the leader's context."""

    def __init__(self, world):
        runtime = world.host("leader").runtime
        self.log = log = Log()
        migration = Migration(id="m", phase="mirroring")
        log.state.migration.put(migration, index=0)

        async def execute_here(write):
            return log.commit(write.command)

        raft = SimpleNamespace(read_index=lambda **_: asyncio.sleep(0))
        server = SimpleNamespace(machine=log.machine, raft=raft, execute_here=execute_here)
        config = SimpleNamespace(
            datacenter="dc1", acl=SimpleNamespace(enabled=True, down_policy="extend-cache")
        )
        lan = SimpleNamespace(members=list, force_leave=None)
        self.context = Context(config, runtime, server, lan, migration)
        self.consul = self.context.consul = RecordsConsul(runtime)
        self.problems = self.context.problems

    @property
    def state(self):
        return self.log.state

    @asynccontextmanager
    async def leading(self):
        """Run a new leader's replicator, which has caught up."""
        replicator = Replicator(self.context)
        task = asyncio.create_task(replicator.run())
        try:
            await replicator.catch_up()
            yield replicator
        finally:
            await cancel_and_wait(task)
