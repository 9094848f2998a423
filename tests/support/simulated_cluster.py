"""A cluster of complete agents in virtual time, and the decorator that runs a test on one.

Faults of the network, disks and clocks come from the cluster's ``world``.
"""

import functools
import inspect
import json

from aiohttp import ClientSession

import lictor.daemon.server_role  # noqa: F401 - before a test patches a limit that it copies
from lictor.daemon.assemble import start_agent
from lictor.raft.simulation.world import World
from lictor.registry.config import load
from support.network_client import Exchange, fetch, resolve
from support.polling import eventually
from support.simulated_http import Connector
from support.soak import SEED, SOAK

HTTP, DNS = 8500, 8600
CALLER = "client"
"""The host that requests come from."""
WRITTEN = (200, b"true")
NO_LEADER = (500, b"No cluster leader")
DAY = 86_400.0
SEEDS_PER_RUN = 1000
"""Keeps the runs with different values of ``SEED`` apart, also where a test has many seeds."""
FEW = 3 if SOAK else 1
"""Servers for a test that needs no follower. Idle, three cost ten times the CPU time of one."""


def _no_file(path):
    raise FileNotFoundError(path)


class SimulatedCluster:
    """Servers ``s0``, ``s1``, ... and any further agents, each on the host of its name.

    Settings have the dotted names of the configuration; ``None`` leaves one unset.
    """

    def __init__(self, world, *, prefix="s"):
        self.world = world
        self.names = []
        """The servers that the cluster was formed with."""
        self.settings = {}
        """The settings of every agent that starts from now on."""
        self.agents = {}
        """The ``RunningAgent`` of each agent that is up."""
        self.accessors = {}
        """The accessor ID of each secret from :meth:`create_token`."""
        self._prefix = prefix
        self._own_settings = {}

    # -- agents -----------------------------------------------------------------------------------

    def expect(self, servers, **settings):
        """Create the hosts of that many servers, without starting any."""
        self.names = [f"{self._prefix}{number}" for number in range(servers)]
        self.settings |= settings
        for name in self.names:
            self.world.host(name)

    async def form(self, servers, **settings):
        """Start that many servers, and wait until all vote."""
        self.expect(servers, **settings)
        for name in reversed(self.names):
            await self.start(name)
        await self.until_voters(servers)

    def config(self, name, *, dev=False, **settings):
        """The configuration of a server, unless ``settings`` say otherwise."""
        host = self.world.host(name)
        defaults = {
            "server": True,
            "bootstrap_expect": len(self.names) or None,
            "data_dir": "/data",
            "bind_addr": host.address,
            "client_addr": host.address,
            "retry_join": None if self.names == [name] else self.names,
            "retry_interval": "1s",
            "autopilot.server_stabilization_time": "1s",
        }
        given = defaults | self.settings | settings
        flags = {key: value for key, value in given.items() if value is not None}
        return load(
            flags=flags, dev=dev, read=_no_file, names=_no_file, hostname=name, rng=host.runtime.rng
        ).config

    async def start(self, name, *, hooks=None, **settings):
        """Start a server on its data directory. ``hooks`` are arguments of ``start_agent``."""
        host, config = self.world.host(name), self.config(name, **settings)
        self._own_settings[name] = settings
        self.agents[name] = await host.spawn(
            start_agent(config, host.runtime, storage=lambda _: host.disk.storage(), **hooks or {})
        )
        return self.agents[name]

    async def start_client(self, name="c", **settings):
        """Start a client agent, without waiting until it has joined."""
        return await self.start(name, server=None, bootstrap_expect=None, **settings)

    async def add_datacenter(self, name="far", datacenter="dc2", **settings):
        """Start the only server of another datacenter, and wait until it has joined the WAN."""
        wan = {"retry_join": None, "retry_join_wan": [self.world.host(self.names[0]).address]}
        await self.start(name, datacenter=datacenter, bootstrap_expect=1, **wan, **settings)

        async def have_met():
            here = await self.get(self.names[0], "/v1/catalog/datacenters")
            return datacenter in here and len(await self.get(name, "/v1/catalog/datacenters")) > 1

        await eventually(have_met)

    async def stop(self, name):
        """Shut an agent down, without leaving the cluster."""
        await self.agents.pop(name).close()

    def crash(self, *names):
        """Cut the power of these hosts."""
        for name in names:
            self.agents.pop(name, None)
            self.world.crash(name)

    async def restart(self, name):
        """Crash an agent, and start it with the settings that it had."""
        self.crash(name)
        return await self.start(name, **self._own_settings[name])

    async def move(self, name, address="", *, late=0.0):
        """Stop an agent if it runs, and start it with its data at ``address`` or a new one."""
        if name in self.agents:
            await self.stop(name)
        self.world.crash(name)
        self.world.readdress(name, address, late=late)
        return await self.start(name, **self._own_settings[name])

    async def clone(self, name, machine):
        """Start a copy of an agent's disk on the host ``machine``."""
        self.world.host(machine).disk.restore(self.world.host(name).disk.backup())
        return await self.start(machine, **self._own_settings[name] | {"node_name": name})

    async def is_ready(self, name):
        """Whether an agent says that it is ready."""
        status = await self.status(name, "GET", "/v1/lictor/ready")
        assert status in {200, 503}
        return status == 200

    async def until_ready(self, *names, within=60.0):
        """Wait until these agents, or all that run, are ready at the same time."""

        async def are_ready():
            return all([await self.is_ready(name) for name in names or self.agents])

        await eventually(are_ready, within=within)

    def wipe(self, *names):
        """Crash these hosts, and empty their disks."""
        self.crash(*names)
        for name in names:
            self.world.host(name).disk.restore(None)

    def install(self, name, paths):
        """Copy real files to the same paths on a host: OpenSSL reads the real ones."""
        for path in sorted(paths):
            self.world.host(name).disk.write_atomic(path, path.read_bytes())

    async def close(self):
        """Stop every agent."""
        for name in list(self.agents):
            await self.stop(name)

    # -- Raft -------------------------------------------------------------------------------------

    @property
    def servers(self):
        """The ``Server`` of each server agent that is up."""
        return {name: agent.server for name, agent in self.agents.items() if agent.config.server}

    async def leader(self):
        """The name of the leader, once there is one."""
        leaders = await eventually(
            lambda: [name for name, server in self.servers.items() if server.raft.is_leader]
        )
        return leaders[0]

    async def follower(self):
        """The name of another server that is up."""
        leader = await self.leader()
        return next(name for name in self.servers if name != leader)

    async def apply(self, command):
        """Write a command at the leader, without authorization."""
        return await self.servers[await self.leader()].write(command)

    async def peers(self, name=None):
        """(node, is a voter) of each Raft member, sorted, as ``name`` or the leader has them."""
        found = await self.get(name or await self.leader(), "/v1/operator/raft/configuration?stale")
        return sorted((each["Node"], each["Voter"]) for each in found["Servers"])

    async def until_voters(self, count):
        """Wait until Raft has ``count`` members, and all vote."""

        async def all_vote():
            configuration = self.servers[await self.leader()].raft.configuration
            return len(configuration.members) == len(configuration.voters) == count

        await eventually(all_vote)

    async def until_peers(self, expected):
        """Wait for these Raft members, and until gossip knows their names."""

        async def are_there():
            return await self.peers() == expected

        await eventually(are_there)

    # -- requests ---------------------------------------------------------------------------------

    @property
    def network(self):
        """The network of the host that requests come from."""
        return self.world.host(CALLER).runtime.network

    async def response(self, name, method, path, body=b"", *, token="", source=CALLER, **options):
        """An agent's HTTP response. A body other than bytes is sent as JSON.

        Raises:
            OSError: there was no complete response.
        """
        if token:
            path += f"{'&' if '?' in path else '?'}token={token}"
        content = body if isinstance(body, bytes) else json.dumps(body).encode()
        network, address = self.world.host(source).runtime.network, self.world.host(name).address
        options = {"timeout": DAY, "connect_timeout": 5.0} | options
        return await fetch(network, (address, HTTP), method, path, content, **options)

    async def request(self, name, method, path, body=b"", **options):
        """The status and body of :meth:`response`."""
        response = await self.response(name, method, path, body, **options)
        return response.status, response.body

    async def status(self, name, method, path, body=b"", **options):
        """The status of :meth:`response`."""
        return (await self.response(name, method, path, body, **options)).status

    async def call(self, name, method, path, body=b"", **options):
        """The JSON of a request that must succeed; ``None`` if the response has no body."""
        status, content = await self.request(name, method, path, body, **options)
        assert status == 200, (path, content)
        return json.loads(content) if content else None

    async def get(self, name, path, **options):
        """The JSON of a GET, whatever its status."""
        return (await self.response(name, "GET", path, **options)).json()

    async def put(self, name, key, value=b"1", **options):
        """The status and body of a KV write."""
        return await self.request(name, "PUT", f"/v1/kv/{key}", value, **options)

    async def writes(self, name, key="k", value=b"1", **options):
        """Whether a KV write was acknowledged. One that was not may still take effect."""
        try:
            return await self.put(name, key, value, **options) == WRITTEN
        except OSError:
            return False

    async def snapshot(self, name, **options):
        """A snapshot archive, saved through an agent."""
        status, archive = await self.request(name, "GET", "/v1/snapshot", **options)
        assert status == 200, archive
        return archive

    async def dns(self, name, domain, qtype="A"):
        """An agent's answer to a DNS query."""
        return await resolve(self.network, (self.world.host(name).address, DNS), domain, qtype)

    async def connect(self, name, protocol=Exchange):
        """The transport and protocol of a raw connection to an agent's HTTP port."""
        address = self.world.host(name).address
        return await self.network.connect_stream(protocol, address, HTTP, timeout=5.0)

    def session(self, name, token=None):
        """An aiohttp session for an agent, with keep-alive and the token in a header."""
        return ClientSession(
            f"http://{self.world.host(name).address}:{HTTP}",
            connector=Connector(self.network),
            headers={} if token is None else {"X-Consul-Token": token},
        )

    # -- ACLs -------------------------------------------------------------------------------------

    async def manage(self, method, path, body=b""):
        """:meth:`call` at the first server, with the initial management token."""
        token = self.settings["acl.tokens.initial_management"]
        return await self.call(self.names[0], method, path, body, token=token)

    async def create_token(self, rules, *policies):
        """The secret of a new token with these rules, and with the policies of these names."""
        number = len(self.accessors)
        await self.manage("PUT", "/v1/acl/policy", {"Name": f"p{number}", "Rules": rules})
        secret = f"dddddddd-0000-0000-0000-{number:012}"
        links = [{"Name": name} for name in (f"p{number}", *policies)]
        token = await self.manage("PUT", "/v1/acl/token", {"SecretID": secret, "Policies": links})
        self.accessors[secret] = token["AccessorID"]
        return secret

    async def revoke_token(self, secret):
        """Delete a token from :meth:`create_token`."""
        await self.manage("DELETE", f"/v1/acl/token/{self.accessors[secret]}")


def simulate(scenario, *, seed=1, **network):
    """The result of ``scenario(cluster)``, in a new world where no agent runs yet."""

    async def run(cluster):
        result = await scenario(cluster)
        await cluster.close()
        return result

    with World(seed=seed + SEED * SEEDS_PER_RUN, **network) as world:
        return world.run(run(SimulatedCluster(world)), limit=DAY)


def simulated(servers=0, *, seed=1, form=SimulatedCluster.form, **settings):
    """Decorate an ``async`` test, so that it runs in virtual time on a new cluster.

    The test's first parameter receives the cluster, or what ``form`` returns, and a parameter
    ``world`` the cluster's world. A parameter ``seed`` replaces the seed. Without ``servers`` the
    test starts the agents itself.
    """

    def decorate(test):
        _, *parameters = inspect.signature(test).parameters.values()
        fixtures = [each for each in parameters if each.name != "world"]

        @functools.wraps(test)
        def run(**arguments):
            async def scenario(cluster):
                formed = await form(cluster, servers, **settings) if servers else None
                world = {"world": cluster.world} if fixtures != parameters else {}
                await test(formed or cluster, **world, **arguments)

            simulate(scenario, seed=arguments.get("seed", seed))

        run.__signature__ = inspect.Signature(fixtures)
        return run

    return decorate
