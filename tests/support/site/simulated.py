"""The reference site in virtual time."""

from support.simulated_cluster import DNS, HTTP, SimulatedCluster
from support.virtual_tls import use_virtual_time

from . import layout
from .base import Site

PORTS = {"http": HTTP, "dns": DNS, "server": 8300, "serf_lan": 8301}


class SimulatedSite(Site):
    """The shipped agents on hosts of ``world``. Time passes only during :meth:`run`.

    There are no applications, sidecars or Envoys: services and the gateway are only registered,
    and :meth:`visit` asks the agents what the proxies would ask. Agents have no HTTPS or gRPC
    port. They use TLS with each other only if there is a real ``directory``, from which OpenSSL can
    read their keys. Only then are the hosts managed. Sites in one world have the same gossip key.
    """

    def __init__(self, world, directory=None, **names):
        self.cluster = SimulatedCluster(world)
        if directory:
            use_virtual_time(world)
        rng = world.child_rng("site")
        super().__init__(self.cluster.network, rng, managed=directory is not None, **names)
        self.world = world
        self.agents = self.cluster.agents
        self._directory = directory
        self._ports = {}

    def run(self, work):
        return self.world.run(work)

    def address(self, name, listener="http"):
        return self.world.host(name).address, PORTS[listener]

    def port(self, listener):
        return self._ports.setdefault(listener, 9000 + len(self._ports))

    async def launch(self, name):
        assert name not in self.agents, f"{name} is running"
        settings = {"server": None}
        if self._directory:
            settings |= self.write_certificates(name, self._directory / name)
            self.cluster.install(name, (self._directory / name).iterdir())
        await self.cluster.start(name, **settings | self.settings(name))

    def kill(self, name):
        self.cluster.crash(name)

    async def start_workloads(self):
        """There are none."""

    async def visit(self, team):
        for each in layout.WORKLOADS:
            if each.team == team and not await self._admits_caller(each):
                return False
        return True

    async def _admits_caller(self, workload):
        """Whether its caller finds the workload, which has a leaf and authorizes the caller."""
        caller_agent = next(
            (each.agent for each in layout.WORKLOADS if each.name == workload.caller),
            layout.GATEWAY_AGENT,
        )
        caller, callee = (
            self.api(caller_agent, workload.caller),
            self.api(workload.agent, workload.name),
        )
        found = await caller.request("GET", f"/v1/health/connect/{workload.name}?passing")
        leaf = await caller.request("GET", f"/v1/agent/connect/ca/leaf/{workload.caller}")
        own = await callee.request("GET", f"/v1/agent/connect/ca/leaf/{workload.name}")
        if {found.status, leaf.status, own.status} != {200} or not found.json():
            return False
        call = {"Target": workload.name, "ClientCertURI": leaf.json()["ServiceURI"]}
        decision = await callee.request("POST", "/v1/agent/connect/authorize", call)
        return decision.status == 200 and decision.json()["Authorized"]
