"""The interface of the reference site, and the set-up steps that both of its forms share."""

import asyncio
import base64
import functools
import json
from abc import ABC, abstractmethod

from lictor.cli.commands.init import grants as init_grants
from lictor.connect.ca import certificates
from support.managed import ADOPT, adoption
from support.network_client import fetch, resolve
from support.polling import eventually

from . import layout
from .folders import Folders
from .load import Load

FIRST_KEY = "shop/first"
"""Written once during the set-up; the history has since dropped later changes."""


class RequestFailed(AssertionError):
    """An agent answered with another status than 200."""


class API:
    """The HTTP API of one agent, called with one token."""

    def __init__(self, network, address, secret):
        self._network = network
        self._address = address
        self._headers = {"X-Consul-Token": secret} if secret else {}

    async def request(self, method, path, body=b"", *, timeout=15.0):
        """The response, whatever its status. A body other than bytes or text is sent as JSON."""
        if not isinstance(body, bytes):
            body = (body if isinstance(body, str) else json.dumps(body)).encode()
        return await fetch(
            self._network, self._address, method, path, body, headers=self._headers, timeout=timeout
        )

    async def get(self, path):
        """The JSON of a successful GET."""
        return await self._json("GET", path)

    async def put(self, path, body=b""):
        """The JSON of a successful PUT; ``None`` if the response has no body."""
        return await self._json("PUT", path, body)

    async def _json(self, method, path, body=b""):
        response = await self.request(method, path, body)
        if response.status != 200:
            raise RequestFailed(f"{method} {path}: {response.status} {response.text}")
        return response.json() if response.body else None


class Site(ABC):
    """Servers ``s0`` to ``s2`` and client agents ``c0`` and ``c1``; ``layout`` has the rest.

    Its coroutines run on the site's own event loop: pass them to :meth:`run`, or decorate a test
    with :func:`on_site`.
    """

    has_workloads = True
    ordinary = ()
    """Those of ``layout.ORDINARY`` that it runs."""

    def __init__(self, network, rng, *, managed, servers=layout.SERVERS, clients=layout.CLIENTS):
        self.network = network
        self.is_managed = managed
        """Whether the cluster adopts the hosts of its folders."""
        self.servers = servers
        self.clients = clients
        self.names = (*servers, *clients)
        self.gossip_key = base64.b64encode(rng.randbytes(32)).decode()
        self.folders = Folders(self.gossip_key, rng)
        self.folders.add(servers=servers, clients=clients)
        self.tokens = {"management": self.folders.inventory.management.secret}
        """Secrets by holder: ``operator``, ``metrics``, a team, an agent, ``<agent>-dns``,
        a service."""
        self.overrides = {name: {} for name in self.names}
        """Further settings of each agent, by dotted name. They apply from its next start."""
        self.load = Load(self)

    # -- what each form provides ------------------------------------------------------------------

    @abstractmethod
    def run(self, work):
        """Run a coroutine on the site's event loop, and return its result."""

    @abstractmethod
    def address(self, name, listener="http"):
        """Host and port of an agent's ``http``, ``dns``, ``server`` or ``serf_lan`` listener."""

    @abstractmethod
    def port(self, listener):
        """The port of a workload's or the gateway's listener, as ``layout`` names it."""

    @abstractmethod
    async def launch(self, name):
        """Start an agent on its data directory, without waiting for it."""

    @abstractmethod
    def kill(self, name):
        """End an agent as a crash would."""

    @abstractmethod
    async def start_workloads(self):
        """Start the applications, their sidecars and the gateway."""

    @abstractmethod
    async def visit(self, team):
        """Whether one request from outside reaches the team's ``api`` service."""

    # -- using it ---------------------------------------------------------------------------------

    def api(self, name, holder="operator"):
        """The HTTP API of an agent, with the token of ``holder``; ``None`` sends no token."""
        return API(self.network, self.address(name), holder and self.tokens[holder])

    async def dns(self, name, domain, qtype="A"):
        """An agent's answer to a DNS query."""
        return await resolve(self.network, self.address(name, "dns"), domain, qtype)

    async def start(self, name):
        """Start an agent, and wait until it reaches a leader."""
        await self.launch(name)
        await self.until(lambda: self._is_serving(name))

    async def restart(self, name):
        """Kill an agent and start it again."""
        self.kill(name)
        await self.start(name)

    async def leader(self):
        """The name of the leader, once there is one."""

        async def find():
            for name in self.servers:
                host, port = self.address(name, "server")
                try:
                    if await self.api(name, None).get("/v1/status/leader") == f"{host}:{port}":
                        return name
                except OSError:
                    continue  # it is down
            return None

        return await self.until(find)

    async def until(self, condition, *, within=60.0):
        """The first true result of ``await condition()``. A failed request counts as false."""
        errors = [None]

        async def attempt():
            try:
                return await condition()
            except (OSError, RequestFailed) as error:
                errors[0] = error
                return None

        try:
            async with asyncio.timeout(within):
                return await eventually(attempt, within=2 * within)
        except TimeoutError:
            raise AssertionError(f"{condition!r}: not within {within} s") from errors[0]

    async def grant(self, holder, **grants):
        """The secret of a further holder's token, which is created on first use."""
        if holder not in self.tokens:
            api = self.api(self.servers[0], "management")
            token = await api.put("/v1/acl/token", {"Description": holder, **grants})
            self.tokens[holder] = token["SecretID"]
        return self.tokens[holder]

    async def rotate_root(self):
        """Give the mesh's CA a new root."""
        body = {"Provider": "consul", "Config": {"PrivateKey": certificates.make_key()}}
        await self.api(self.servers[0]).put("/v1/connect/ca/configuration", body)

    async def _is_serving(self, name):
        response = await self.api(name, None).request("GET", "/v1/catalog/nodes?consistent")
        return response.status == 200

    # -- building it ------------------------------------------------------------------------------

    def settings(self, name):
        """The settings of an agent, except addresses, paths and TLS."""
        seeds = [self.address(server, "serf_lan") for server in self.servers]
        settings = {k: v for k, v in self._from_init(name).items() if not k.startswith("tls.")}
        settings |= layout.AGENT_SETTINGS
        settings["retry_join"] = [f"{host}:{port}" for host, port in seeds]
        if settings["server"]:
            settings |= layout.SERVER_SETTINGS
        return settings | self.overrides[name]

    def write_certificates(self, name, directory):
        """Write an agent's PEM files; return the settings for verified TLS with them."""
        directory.mkdir(parents=True, exist_ok=True)
        settings = {k: v for k, v in self._from_init(name).items() if k.startswith("tls.")}
        for kind in ("ca", "cert", "key"):
            if not (path := directory / f"{kind}.pem").exists():  # a restart keeps them
                write_private(path, self.folders.files[f"{name}/tls/{kind}.pem"])
            settings[f"tls.defaults.{kind}_file"] = str(path)
        return settings

    def _from_init(self, name):
        """The settings in its folder. An agent that a test has added becomes a client agent."""
        if name not in self.folders:
            self.folders.add(clients=[name])
        return self.folders.settings(name)

    async def build(self):
        """All steps, from empty data directories to a site that is busy if it has workloads."""
        await self.form()
        await self.secure()
        await self.share()
        if self.has_workloads:
            await self.start_workloads()
        await self.age()
        if self.has_workloads:
            await self.load.start()

    async def form(self):
        """Start all agents, and wait until every server votes."""
        for name in self.names:
            await self.launch(name)
        for name in self.names:
            await self.until(functools.partial(self._is_serving, name))
        await self.until(self.all_vote)

    async def all_vote(self):
        """Whether every server is a voter."""
        api = self.api(self.servers[0], "management")
        found = await api.get("/v1/operator/raft/configuration")
        return sum(each["Voter"] for each in found["Servers"]) == len(self.servers)

    async def secure(self):
        """Create the tokens, and give the agents theirs. Only this needs the management token."""
        api = self.api(await self.leader(), "management")
        for name, rules in layout.policies().items():
            await api.put("/v1/acl/policy", {"Name": name, "Rules": rules})
        for holder, grants in layout.token_grants(self.ordinary).items():
            token = await api.put("/v1/acl/token", {"Description": holder, **grants})
            self.tokens[holder] = token["SecretID"]
        await self.finish_init()
        for name in self.names:
            await self.set_agent_tokens(name)

    async def finish_init(self):
        """Create the folders' missing tokens and admit their hosts, as ``-finish`` does."""
        api, inventory = self.api(self.servers[0], "management"), self.folders.inventory
        for body in init_grants.tokens(inventory):
            if body["SecretID"] not in self.tokens.values():
                for name in (link["Name"] for link in body.get("Policies", ())):
                    policy = {"Name": name, "Rules": init_grants.POLICIES[name]}
                    await api.put("/v1/acl/policy", policy)
                await api.put("/v1/acl/token", body)
        self.tokens["metrics"] = inventory.metrics.secret
        for token in inventory.replication.values():
            self.tokens["replication"] = token.secret
        for host in inventory.hosts:
            self.tokens |= {host.name: host.agent.secret, f"{host.name}-dns": host.dns.secret}
        if self.is_managed:
            assert await api.put(ADOPT, adoption(self.folders)) == {"Refused": []}

    async def set_agent_tokens(self, name):
        """Give an agent its tokens, which it stores in its data directory."""
        for kind, holder in (("agent", name), ("dns", f"{name}-dns")):
            body = {"Token": self.tokens[holder]}
            await self.api(name).put(f"/v1/agent/token/{kind}", body)

    async def share(self):
        """Write the teams' config entries, and register each service with its own token."""
        for holder, entry in layout.config_entries(self.port, self.ordinary):
            await self.api(self.clients[0], holder).put("/v1/config", entry)
        for name, service in layout.registrations(self.port, self.ordinary):
            await self.api(name, service["Name"]).put("/v1/agent/service/register", service)
        for each in (
            *layout.WORKLOADS,
            *self.ordinary,
        ):  # only a reported status survives a restart
            check = f"service:{each.name}-sidecar-proxy"
            await self.api(each.agent, each.name).put(f"/v1/agent/check/pass/{check}")

    async def age(self):
        """Compact the log, wrap the history, rotate the root and restart every agent."""
        await self.api(self.clients[0], "shop").put(f"/v1/kv/{FIRST_KEY}", "1")

        async def overwrite(team):
            for number in range(layout.SERVER_SETTINGS["raft_snapshot_threshold"]):
                await self.api(self.servers[0], team).put(f"/v1/kv/{team}/old", f"{number:2048}")

        await asyncio.gather(*map(overwrite, layout.TEAMS))
        await self.rotate_root()
        for name in self.names:
            await self.restart(name)
        await self.until(self.all_vote)


def write_private(path, content):
    """Write a file that only its owner may read."""
    path.touch(mode=0o600)
    path.write_bytes(content)


def on_site(test):
    """Decorate an ``async`` test, so that it runs on the event loop of its site fixture."""

    @functools.wraps(test)
    def run(**fixtures):
        (site,) = (each for each in fixtures.values() if isinstance(each, Site))
        site.run(test(**fixtures))

    return run
