"""An agent with ``consul_data_dir`` takes over what a Consul client agent has stored."""

import asyncio
import json
from hashlib import md5, sha256
from pathlib import Path

import pytest
from support.managed import Managed, start_enrolled
from support.polling import eventually
from support.simulated_cluster import simulated

from lictor.registry.agent.takeover.changes import changes
from lictor.registry.agent.takeover.files import read_agent_files
from lictor.registry.config import legacy
from lictor.registry.errors import InvalidConfig
from lictor.registry.model.migration.record import Migration, NodeOwner

OLD, NEW = Path("/consul"), Path("/data")
NODE_ID = "e38d8f2c-3dfe-50cf-69da-f557a4eb1043"
MINUTE = 60 * 10**9
SOME_HASH = "0" * 32
ACLS = {"acl.enabled": True, "acl.enable_token_persistence": True}


class Host:
    """The host ``c``, on which Consul has run with ``api``, and with ``db`` in maintenance."""

    def __init__(self, cluster):
        self.cluster, self.host = cluster, cluster.world.host("c")
        self.disk, self.runs = self.host.disk, 0
        self.run_consul()
        self.write("node-id", NODE_ID.encode())
        self.service("api")
        self.check("beat", "api", {"TTL": 10 * MINUTE})
        self.state("beat", "passing")
        self.service("db")
        self.check("_service_maintenance:db", "db", None)

    def run_consul(self):
        self.runs += 1
        run = f"alive: c {self.host.address}:8301\nclock: 1\nleave\n"
        self.write("serf/local.snapshot", run.encode() * self.runs)

    def write(self, name, content):
        encoded = content if isinstance(content, bytes) else json.dumps(content).encode()
        self.disk.write_atomic(OLD / name, encoded)

    def service(self, name, *, hash_=md5, **more):
        empty = {"Proxy": {"MeshGateway": {}, "Expose": {}}, "Connect": {}, "Tags": None}
        service = {"ID": name, "Service": name, "Port": 80, **empty, **more}
        stored = {"Token": f"token of {name}", "Service": service, "Source": "remote"}
        self.write(f"services/{hash_(name.encode()).hexdigest()}", stored)

    def check(self, name, service, rules):
        check = {"CheckID": name, "Name": name, "ServiceID": service, "ServiceName": service}
        self.write(f"checks/{md5(name.encode()).hexdigest()}", {"Check": check, "ChkType": rules})

    def state(self, name, status):
        expires = int(self.host.runtime.clock.wall()) + 300
        state = {"CheckID": name, "Output": "last", "Status": status, "Expires": expires}
        self.write(f"checks/state/{md5(name.encode()).hexdigest()}", state)

    def files(self, directory):
        found = {}
        for path in (directory / name for name in self.disk.names(directory)):
            found |= self.files(path) or {path: self.disk.read(path)}
        return found

    async def start(self, **settings):
        self.cluster.crash("c")
        return await self.cluster.start_client("c", **{"consul_data_dir": str(OLD)} | settings)

    async def put(self, path, body=b""):
        await self.cluster.call("c", "PUT", f"/v1/agent/{path}", body)

    async def services(self):
        return await self.cluster.get("c", "/v1/agent/services")

    async def health(self):
        """The status of each check, according to the catalog."""
        checks = await self.cluster.get("s0", "/v1/health/node/c")
        return {each["CheckID"]: each["Status"] for each in checks}


@simulated(1)
async def test_the_node_id_services_health_and_maintenance_stay(cluster):
    host = Host(cluster)
    host.check("_node_maintenance", "", None)
    host.write("services/configs/" + SOME_HASH, {"ServiceID": "api"})
    host.write(f"services/{SOME_HASH}-{NODE_ID}.tmp", b"{")
    before = host.files(OLD)
    agent = await host.start()
    await asyncio.sleep(10)
    assert (await cluster.get("s0", "/v1/catalog/node/c"))["Node"]["ID"] == NODE_ID
    assert await host.health() == {
        "serfHealth": "passing",
        "beat": "passing",
        "_service_maintenance:db": "critical",
        "_node_maintenance": "critical",
    }
    assert agent.host.local.services["api"].token == "token of api"
    await host.put("service/deregister/api")
    await cluster.stop("c")
    assert host.files(OLD) == before


@simulated(1)
async def test_a_ttl_check_of_the_configuration_keeps_its_status_until_it_expires(cluster):
    host = Host(cluster)
    host.state("file", "passing")
    for _ in range(2):
        await host.start(checks=[{"name": "file", "ttl": "10m"}])
        await asyncio.sleep(10)
        assert (await host.health())["file"] == "passing"
    await asyncio.sleep(290)
    assert (await host.health())["file"] == "critical"


@simulated(1)
async def test_a_rare_check_runs_before_the_first_sync(cluster):
    host = Host(cluster)
    target = f"{cluster.world.host('s0').address}:8500"
    host.check("rare", "api", {"TCP": target, "Interval": 600 * MINUTE})
    await host.start()

    async def status():
        return (await host.health()).get("rare")

    assert await eventually(status) == "passing"


@simulated(1)
async def test_the_agent_syncs_soon_after_a_late_handover_of_its_node(cluster):
    state = cluster.servers["s0"].machine.state
    state.migration.extend([Migration(id="m", phase="aborted")])
    state.node_owners.extend([NodeOwner(node="c", side="consul")])
    host = Host(cluster)
    await host.start()
    await asyncio.sleep(20)
    assert not await host.health()
    state.node_owners.rows.clear()
    await asyncio.sleep(2)
    assert "beat" in await host.health()


def test_no_warning_asks_for_a_name_that_consul_may_not_know():
    warnings = []
    legacy.migrate({"ca_file": "ca.pem", "consul_data_dir": str(OLD)}, warn=warnings.append)
    assert not warnings


@simulated(1)
async def test_consuls_servers_in_start_join_do_not_stop_the_agent(cluster):
    host = Host(cluster)
    await host.start(start_join=[cluster.world.host("gone").address])
    await eventually(host.health)


@simulated()
async def test_the_files_of_a_later_consul_win_over_their_namesakes(cluster):
    host = Host(cluster)
    host.service("api", hash_=sha256, Port=81, PeerName="", Locality=None)
    proxy = {
        "DestinationServiceName": "api",
        "Mode": "",
        "TransparentProxy": {},
        "Upstreams": [{"DestinationName": "db", "LocalBindPort": 9191}],
    }
    host.service("proxy", hash_=sha256, Kind="connect-proxy", Port=21007, Proxy=proxy)
    await host.start()
    ports = {name: each["Port"] for name, each in (await host.services()).items()}
    assert ports == {"api": 81, "db": 80, "proxy": 21007}


@pytest.mark.parametrize(("persisted", "expected"), [(True, "by api"), (False, "by file")])
@simulated()
async def test_the_agent_has_the_tokens_that_consul_would_load(cluster, persisted, expected):
    host = Host(cluster)
    host.write("acl-tokens.json", {"agent": "by api", "agent_master": "by api", "default": ""})
    configured = {f"acl.tokens.{it}": "by file" for it in ("agent", "agent_recovery", "default")}
    agent = await host.start(**ACLS | configured | {"acl.enable_token_persistence": persisted})
    tokens = agent.tokens
    assert (tokens.agent, tokens.recovery, tokens.default) == (expected, expected, "by file")


@simulated()
async def test_a_token_file_that_consul_does_not_load_by_default_stays_unused(cluster):
    host = Host(cluster)
    host.write("acl-tokens.json", {"agent": "stale"})
    agent = await host.start(**{"acl.enabled": True, "acl.tokens.agent": "by file"})
    assert agent.tokens.agent == "by file"


@simulated()
async def test_an_enrolled_host_keeps_the_agent_token_that_it_was_issued(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form()
    Host(cluster).write("acl-tokens.json", {"agent": "by api", "default": "by api"})
    consuls = {"consul_data_dir": str(OLD), "acl.enable_token_persistence": True}
    agent = await start_enrolled(cluster, "c", await site.invite(), **consuls)
    assert (agent.node_id, agent.tokens.default) == (NODE_ID, "by api")
    assert agent.tokens.agent != "by api"
    disk = cluster.world.host("c").disk
    assert changes(read_agent_files(disk, OLD), read_agent_files(disk, NEW)) == []


@simulated()
async def test_each_run_of_consul_is_taken_over_once(cluster):
    host = Host(cluster)
    await host.start()
    await host.put("service/deregister/api")
    await host.put("service/register", {"Name": "web"})
    await host.start()
    assert set(await host.services()) == {"db", "web"}

    host.run_consul()  # swapped back, and forth again
    await host.start()
    assert set(await host.services()) == {"api", "db"}

    await host.put("service/deregister/api")
    host.runs = 0
    host.run_consul()  # the directory of the first run, from a backup
    await host.start()
    assert set(await host.services()) == {"db"}

    for path in host.files(OLD):
        host.disk.remove(path)
    assert (await host.start()).node_id == NODE_ID
    assert set(await host.services()) == {"db"}


@pytest.mark.parametrize("written", [0, 3, 8, 13, 15])
@simulated()
async def test_an_interrupted_copy_is_repeated(cluster, monkeypatch, written):
    host = Host(cluster)
    write, allowed = host.disk.write_atomic, iter(range(written))

    def fills_up(*arguments, **options):
        if next(allowed, None) is None:
            raise OSError("full")
        write(*arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(host.disk, "write_atomic", fills_up)
        with pytest.raises(OSError, match="full"):
            await host.start()
    assert (await host.start()).node_id == NODE_ID
    assert changes(read_agent_files(host.disk, OLD), read_agent_files(host.disk, NEW)) == []


REFUSED = {
    f"services/{SOME_HASH}": lambda host: host.write(f"services/{SOME_HASH}", b'{"Serv'),
    f"checks/{SOME_HASH}": lambda host: host.write(f"checks/{SOME_HASH}", b"\xff"),
    "services/notes": lambda host: host.write("services/notes", b""),
    "acl-tokens.json": lambda host: host.write("acl-tokens.json", {"future": "secret"}),
    "/node-id": lambda host: host.write("node-id", b"none"),
    "node_id": lambda host: host.disk.remove(OLD / "node-id"),
    "Future": lambda host: host.service("api", Future="secret"),
    "Namespace": lambda host: host.service("api", Namespace="team"),
    "QUIC": lambda host: host.check("new", "api", {"QUIC": "there", "Interval": MINUTE}),
    "bare": lambda host: host.check("bare", "api", None),
    "sideways": lambda host: host.state("beat", "sideways"),
    "enable_script_checks": lambda host: host.check(
        "run", "api", {"ScriptArgs": ["true"], "Interval": MINUTE}
    ),
    "server's": lambda host: host.write("raft/raft.db", b""),
    "local.snapshot": lambda host: host.disk.remove(OLD / "serf/local.snapshot"),
    "node_name": lambda host: host.write("serf/local.snapshot", b"alive: other 10.0.0.1:1\n"),
}


@pytest.mark.parametrize("named", REFUSED)
@simulated()
async def test_what_cannot_be_taken_over_whole_is_named_and_nothing_is_written(cluster, named):
    host = Host(cluster)
    REFUSED[named](host)
    with pytest.raises(InvalidConfig, match=named) as refusal:
        await host.start(enable_local_script_checks=True)
    assert "secret" not in str(refusal.value)
    assert not host.files(NEW)


@simulated()
async def test_a_running_consul_is_not_taken_over(cluster):
    host = Host(cluster).host
    await host.spawn(host.runtime.network.serve_stream(asyncio.Protocol, host.address, 8301))
    with pytest.raises(InvalidConfig, match="consul leave"):
        await cluster.start_client("c", consul_data_dir=str(OLD), **{"ports.serf_lan": 9301})


@simulated()
async def test_the_directory_of_another_node_is_not_overwritten(cluster):
    host = Host(cluster)
    await host.start(consul_data_dir=None)
    with pytest.raises(InvalidConfig, match="another node"):
        await host.start()


@pytest.mark.parametrize(
    ("settings", "named"),
    [
        ({"server": False, "data_dir": "/consul/"}, "-data-dir"),
        ({"server": False, "data_dir": "/data/../consul/lictor"}, "-data-dir"),
        ({"server": True}, "client agents"),
    ],
)
@simulated()
async def test_it_needs_a_client_agent_with_a_directory_of_its_own(cluster, settings, named):
    with pytest.raises(InvalidConfig, match=named):
        cluster.config("c", consul_data_dir=str(OLD), **settings)


@simulated()
async def test_the_changes_since_the_swap_are_listed(cluster):
    host = Host(cluster)
    await host.start()
    await host.put("check/fail/beat")
    assert changes(read_agent_files(host.disk, OLD), read_agent_files(host.disk, NEW)) == []
    await host.put("service/register", {"Name": "web", "Check": {"TTL": "1m"}})
    await host.put("service/register", {"Name": "api", "Port": 81})
    await host.put("service/deregister/db")
    await host.put("maintenance?enable=true")
    assert changes(read_agent_files(host.disk, OLD), read_agent_files(host.disk, NEW)) == [
        ("check", "service:web", "added"),
        ("node maintenance", "", "added"),
        ("service", "api", "changed"),
        ("service", "db", "removed"),
        ("service", "web", "added"),
        ("service maintenance", "db", "removed"),
    ]


@simulated(1, **{"connect.enabled": True})
async def test_a_proxy_keeps_its_extensions_and_is_told_that_consul_ran_them(cluster):
    host, extensions = Host(cluster), [{"Name": "builtin/wasm"}]
    proxy = {"DestinationServiceName": "api", "EnvoyExtensions": extensions}
    host.service("proxy", Kind="connect-proxy", Proxy=proxy)
    await host.start(**{"connect.enabled": True})
    await asyncio.sleep(10)
    assert (await cluster.get("c", "/v1/agent/connect/ca/roots"))["MigratedFromConsul"]
    assert (await host.services())["proxy"]["Proxy"]["EnvoyExtensions"] == extensions
    assert changes(read_agent_files(host.disk, OLD), read_agent_files(host.disk, NEW)) == []
