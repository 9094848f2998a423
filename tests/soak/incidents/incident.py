"""The state of one incident, and the actions that its faults are made of."""

import asyncio
from collections import defaultdict
from random import Random

from support.site import layout
from support.site.simulated import SimulatedSite

from soak.invariants import hold

from .clients import Watch, Writer

MARKER_KEY = "shop/marker"
MARKER_SERVICE = "shop-marker"
"""The key's value and the service's port change once, when the faults have ended."""

KEY_PATH = f"/v1/kv/{MARKER_KEY}"
SERVICE_PATH = f"/v1/health/service/{MARKER_SERVICE}"
CHECK_PATH = f"/v1/health/service/{layout.FLAPPING}"
LEAF_PATH = "/v1/agent/connect/ca/leaf/"


class Incident:
    """A site without TLS, workloads or ageing, and its clients."""

    def __init__(self, world, log):
        self.world = world
        self.log = log
        self.rng = Random(f"incident {world.seed}")
        self.site = SimulatedSite(world)
        self.writer = Writer(self.site, world.child_rng("writer"))
        self.watches = {}
        """By agent and path."""
        self.polled_keys = []
        """Keys that a client agent was asked for during a fault."""
        self.leaves = [(name, "shop-web") for name in self.site.names]
        """Each agent and service of which a leaf was requested."""
        self.rollbacks = []
        """The spans of time in which writes were stored on a directory that was rolled back."""
        self.tasks = {}
        self._reboots = defaultdict(asyncio.Lock)

    async def set_up(self):
        site = self.site
        for name in site.servers:  # snapshots are taken and sent even in a short run
            site.overrides[name] = {"raft_snapshot_threshold": 24, "raft_trailing_logs": 12}
        await site.form()
        await site.secure()
        check = {"CheckID": layout.FLAPPING, "TTL": "8760h"}
        service = {"Name": layout.FLAPPING, "Check": check}
        await site.api("c1", layout.FLAPPING).put("/v1/agent/service/register", service)
        await self.report_check(passing=True)
        await self.set_markers(1)
        for name in site.names:
            for path in (KEY_PATH, f"{KEY_PATH}?stale", f"{SERVICE_PATH}?cached", CHECK_PATH):
                self.watch(name, path)
            self.watch(name, f"{LEAF_PATH}shop-web")

    def watch(self, name, path, *, after=0.0):
        if (earlier := self.tasks.get((name, path))) is not None:
            earlier.cancel()
        watch = self.watches[name, path] = Watch(self.site.api(name, "shop"), path)
        self.tasks[name, path] = asyncio.create_task(watch.run(after))

    def readdress(self, name, address="", *, late=0.0):
        """Change a host's address, and move its watches there; return its former address."""
        former = self.world.readdress(name, address, late=late)
        for agent, path in list(self.watches):
            if agent == name:
                self.watch(name, path, after=late and late + 0.1)
        return former

    async def set_markers(self, value):
        api = self.site.api("c0", "shop")
        await api.put(KEY_PATH, str(value))
        await api.put("/v1/agent/service/register", {"Name": MARKER_SERVICE, "Port": value})

    async def report_check(self, *, passing):
        path = f"/v1/agent/check/{'pass' if passing else 'fail'}/{layout.FLAPPING}"
        await self.insist("c1", layout.FLAPPING, "PUT", path)

    async def insist(self, name, holder, method, path, body=b""):
        """Repeat a request until it succeeds, as an operator would; return the response."""
        response = None
        for _ in range(60):
            try:
                response = await self.site.api(name, holder).request(method, path, body)
            except OSError as error:
                response = error
            else:
                if response.status == 200:
                    return response
            await asyncio.sleep(1.0)
        return hold(False, "a request keeps failing", name, method, path, response)

    async def pause(self, shortest, longest):
        await asyncio.sleep(self.rng.uniform(shortest, longest))

    def some_agents(self):
        """One agent, the servers, or all agents."""
        site = self.site
        return self.rng.choice(([self.victim()], [self.victim()], site.servers, site.names))

    def victim(self):
        """A random agent; often the leader."""
        servers = [name for name in self.site.servers if name in self.site.agents]
        leaders = [name for name in servers if self.site.agents[name].server.raft.is_leader]
        return self.rng.choice(leaders if leaders and self.rng.random() < 0.4 else self.site.names)

    async def roles(self):
        """The leader, then the followers in random order, once any two of them are a quorum."""
        await self.site.until(self.site.all_vote)
        await self.site.until(self._all_count)
        leader = await self.site.leader()
        followers = [name for name in self.site.servers if name != leader]
        self.rng.shuffle(followers)
        return leader, *followers

    async def _all_count(self):
        """Whether each server's log is whole, and its present address is committed."""
        site = self.site
        running = [site.agents[name] for name in site.servers if name in site.agents]
        if any(agent.server.raft.is_recovering for agent in running):
            return False
        found = await site.api(site.servers[0], "management").get("/v1/operator/raft/configuration")
        committed = {each["Node"]: each["Address"].rpartition(":")[0] for each in found["Servers"]}
        return committed == {name: site.address(name)[0] for name in site.servers}

    def check_running(self, name):
        failed = self.site.agents[name].failed
        hold(not failed.done(), "an agent stopped", name, failed.done() and failed.result())

    def kill(self, name):
        self.check_running(name)
        self.site.kill(name)

    async def reboot(self, name, downtime=0.0):
        async with self._reboots[name]:
            self.kill(name)
            await asyncio.sleep(downtime)
            await self.site.launch(name)
