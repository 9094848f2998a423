"""Clusters that manage their hosts, made from the folders of ``lictor init``."""

import base64
import json
from pathlib import Path
from random import Random

from lictor.cli.commands.init import grants
from lictor.daemon.hosts.enroll import enroll
from lictor.registry.config import sources
from lictor.registry.config.enrolled import enrolled_defaults
from lictor.registry.hosts import agent_ca, invitation_text
from lictor.registry.hosts.credentials import read_credentials
from lictor.registry.model.commands.hosts import EnrollHost
from lictor.registry.model.hosts import new_tokens
from support.polling import eventually
from support.site.folders import Folders
from support.virtual_tls import use_virtual_time

ADOPT = "/v1/lictor/hosts/adopt"
INVITATIONS = "/v1/lictor/invitations"


def adoption(folders):
    """The body of ``ADOPT`` for all hosts of ``folders``, such as a site's."""
    inventory, hosts = folders.inventory, []
    for host in inventory.hosts:
        tokens = {"agent": host.agent.accessor, "dns": host.dns.accessor}
        if host.is_server and host.datacenter != inventory.primary:
            tokens["replication"] = inventory.replication[host.datacenter].accessor
        facts = agent_ca.inspect(folders.files[f"{host.name}/tls/cert.pem"].decode())
        place = {"Name": host.name, "Datacenter": host.datacenter, "Server": host.is_server}
        hosts.append(place | {"KeyID": facts.key_id, "Tokens": tokens})
    return {
        "RootCertificate": folders.files["ca.pem"].decode(),
        "RootKey": folders.files["ca-key.pem"].decode(),
        "Hosts": hosts,
    }


def enrollment(text, name, datacenter="dc1"):
    """The command that records a host with the invitation ``text``. No agent has its key."""
    rng = Random(f"{datacenter}/{name}")
    secret_hash = invitation_text.hash_secret(invitation_text.decode(text).secret)
    tokens = new_tokens(rng, replication=False)
    return EnrollHost(datacenter, name, rng.randbytes(32).hex(), secret_hash, tokens)


async def enroll_host(cluster, name, text, **settings):
    """Exchange the invitation ``text`` for credentials on the host ``name``, and start nothing."""
    host, file = cluster.world.host(name), Path("/invitation")
    host.disk.write_atomic(file, text.encode())
    given = sources.from_flags({"data_dir": "/data"} | settings)
    return await host.spawn(
        enroll(file, given, host.runtime, hostname=name, interfaces=tuple, report=print)
    )


async def start_enrolled(cluster, name, text=None, **settings):
    """Start an agent as with ``-enroll-file``. Its HTTP API is open to other hosts."""
    host = cluster.world.host(name)
    held = read_credentials("/data", host.disk.read)
    held = held or await enroll_host(cluster, name, text, **settings)
    given = sources.from_flags({"data_dir": "/data"} | settings)
    defaults = enrolled_defaults(held, given, tuple, lambda _: host.address)
    placed = {
        key: it for key, it in defaults.items() if not key.startswith(("ports.", "addresses."))
    }
    placed |= {"client_addr": host.address, "enroll_file": "/invitation"}
    return await cluster.start(name, **{"bootstrap_expect": None} | placed | settings)


class Managed:
    """Runs init's folders on a ``SimulatedCluster``, with TLS files in the real ``directory``."""

    def __init__(self, cluster, directory, *, gossip_key=None):
        rng = cluster.world.child_rng(f"folders in {directory.name}")
        use_virtual_time(cluster.world)
        self.cluster = cluster
        self.folders = Folders(gossip_key or base64.b64encode(rng.randbytes(32)).decode(), rng)
        self.token = self.folders.inventory.management.secret
        self._directory = directory

    async def form(self, servers=1, *, clients=(), secondary=(), adopt=True):
        """Start ``s0``, ``s1``, ..., these client agents, and these servers of dc2."""
        self.cluster.expect(servers)
        self.folders.add(servers=self.cluster.names, clients=clients)
        if secondary:
            self.folders.add(servers=secondary, datacenter="dc2")
        for name in self.cluster.names:
            await self.start(name)
        await self.cluster.until_voters(servers)
        await self.create_tokens()
        for name in (*clients, *secondary):
            await self.start(name)
        await eventually(lambda: all(self.cluster.agents[name].servers() for name in clients))
        if adopt:
            await self.adopt()
            await eventually(lambda: all(self.state(name).hosts.rows for name in secondary))
        return self

    async def start(self, name, **settings):
        """Start the agent of a folder."""
        inventory, folder = self.folders.inventory, self._directory / name
        own = {"bootstrap_expect": None} | self.folders.settings(name)
        folder.mkdir(parents=True, exist_ok=True)
        for kind in ("ca", "cert", "key"):
            (folder / f"{kind}.pem").write_bytes(self.folders.files[f"{name}/tls/{kind}.pem"])
            own[f"tls.defaults.{kind}_file"] = str(folder / f"{kind}.pem")
        self.cluster.install(name, folder.iterdir())
        own["retry_join"] = self._addresses(own["datacenter"], name) or None
        if own["server"] and own["datacenter"] != inventory.primary:
            own["retry_join_wan"] = self._addresses(inventory.primary, name)
        return await self.cluster.start(name, **own | settings)

    def _addresses(self, datacenter, other_than):
        servers = self.folders.inventory.servers(datacenter)
        return [self.cluster.world.host(it.name).address for it in servers if it.name != other_than]

    async def create_tokens(self):
        """Create the policies and tokens of the folders in a new cluster."""
        await eventually(lambda: self.state(self.cluster.names[0]).bootstrap.rows)
        for name, rules in grants.POLICIES.items():
            await self.call("PUT", "/v1/acl/policy", {"Name": name, "Rules": rules})
        for body in grants.tokens(self.folders.inventory):
            await self.call("PUT", "/v1/acl/token", body)

    async def adopt(self):
        """Record the folders' CA and hosts."""
        assert await self.call("PUT", ADOPT, adoption(self.folders)) == {"Refused": []}

    def state(self, name="s0"):
        """The state of a server."""
        return self.cluster.servers[name].machine.state

    async def response(self, method, path, body=b"", *, at=None):
        """The response to the operator, from the agent ``at`` or a running server of dc1."""
        at = at or next(name for name in self.cluster.names if name in self.cluster.agents)
        return await self.cluster.response(at, method, path, body, token=self.token)

    async def until_writable(self, at="s0"):
        """Wait until a new server accepts a write, and leave no key behind."""
        await eventually(lambda: self.cluster.writes(at, token=self.token))
        await self.call("DELETE", "/v1/kv/k", at=at)

    async def call(self, method, path, body=b"", *, at=None):
        """The JSON of a :meth:`response` that must succeed."""
        response = await self.response(method, path, body, at=at)
        assert response.status == 200, (path, response.body)
        return json.loads(response.body) if response.body else None

    async def invite(self, *, at=None, **fields):
        """The text of a new invitation. ``fields`` have their JSON names."""
        return (await self.call("POST", INVITATIONS, fields, at=at))["Secret"]

    async def enroll(self, name, **invitation):
        """Invite a host, and start its agent."""
        return await start_enrolled(self.cluster, name, await self.invite(**invitation))

    async def until_confirmed(self, *, within=120):
        """Wait until every running agent has confirmed the latest generation."""

        def have_confirmed():
            states = [server.machine.state for server in self.cluster.servers.values()]
            latest = max(it.generation for state in states for it in state.host_trust.rows.values())
            statuses = [it for state in states for it in state.host_statuses.rows.values()]
            done = {it.name for it in statuses if it.generation == latest}
            return all(agent.config.node_name in done for agent in self.cluster.agents.values())

        await eventually(have_confirmed, within=within)

    async def hosts(self, *, at=None):
        """The listed hosts, by name."""
        return {each["Name"]: each for each in await self.call("GET", "/v1/lictor/hosts", at=at)}
