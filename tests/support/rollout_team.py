"""A team that releases the service ``api`` on a simulated cluster."""

import asyncio
import json
from contextlib import asynccontextmanager, suppress
from urllib.parse import quote

import msgspec

from lictor.client.http.blocking import HTTPClient
from lictor.client.http.settings import ConnectionSettings
from lictor.connect.traffic.telemetry import REPORT_INTERVAL
from support.canary import RESOLVER, Traffic, Version, use_clock
from support.simulated_acl import ROOT, form_with_acls
from support.simulated_cli import SimulatedCLI
from support.simulated_cluster import CALLER, simulated

SPLITTER = "/v1/config/service-splitter/api"
TEAM = """
service "api" { policy = "write" }
node_prefix "" { policy = "read" }
key_prefix "" { policy = "write" }
"""
START = ("-to=v2", "-interval=5s", "-step-timeout=1m", "-min-requests=20")
GOOD, BAD = Version(errors=0), Version(errors=1)
HEADERS = {"ResponseHeaders": {"Set": {"x-a": "b"}}}


def split(subset, weight, **fields):
    return {"Weight": weight, **({"ServiceSubset": subset} if subset else {}), **fields}


class Team:
    """Owns ``api``, which ``web`` calls, and runs the command at the client agent."""

    def __init__(self, cluster, cli):
        self.cluster, self._cli = cluster, cli
        self.traffic = Traffic(v2=GOOD)
        self.token = ""
        self.agent = "c"
        self.is_cut_off = False
        """Whether no request arrives any more, which leaves what a killed command does."""

    async def put(self, path, body):
        await self.cluster.call("c", "PUT", f"/v1/{path}", body, token=ROOT)

    async def write(self, kind, name="api", **fields):
        await self.put("config", {"Kind": f"service-{kind}", "Name": name, **fields})

    async def set_up(self, *, bare):
        self.token = await self.cluster.create_token(TEAM)
        await self.write("defaults", Protocol="http")
        await self.write("intentions", Sources=[{"Name": "web", "Action": "allow"}])
        if not bare:
            await self.put("config", RESOLVER)
            await self.start("v1", "v2")

    async def start(self, *versions, name="api", status="passing", meta=None):
        for version in versions:
            id_ = version or "plain"
            service = {"ID": id_, "Service": name, "Port": 80, "Connect": {"Native": True}}
            service["Meta"] = ({"version": version} if version else {}) | (meta or {}) or None
            check = {"CheckID": id_, "Name": "up", "ServiceID": id_, "Status": status}
            body = {"Node": "n", "Address": "n", "Service": service, "Check": check}
            await self.put("catalog/register", body)

    async def serving(self):
        """The instances that the discovery chain leads to."""
        chain = (await self.cluster.get("c", "/v1/discovery-chain/api", token=ROOT))["Chain"]
        found = set()
        for target in chain["Targets"].values():
            path = f"/v1/health/connect/api?filter={quote(target['Subset'].get('Filter', ''))}"
            found |= {it["Service"]["ID"] for it in await self.cluster.get("c", path, token=ROOT)}
        return found

    async def resolver(self):
        entry = await self.cluster.get("c", "/v1/config/service-resolver/api", token=ROOT)
        return {key: value for key, value in entry.items() if "Index" not in key}

    async def lictor(self, *words):
        return await self._cli(self.cluster, *words, at=self.agent, token=self.token)

    async def stop_instance(self, name):
        await self.put("catalog/deregister", {"Node": "n", "ServiceID": name})

    async def splitter(self):
        response = await self.cluster.response("c", "GET", SPLITTER, token=ROOT)
        if response.status == 404:
            return None
        assert response.status == 200
        return {key: value for key, value in response.json().items() if "Index" not in key}

    async def weights(self):
        return [each["Weight"] for each in (await self.splitter() or {"Splits": []})["Splits"]]

    async def abandoned(self):
        checks = (await self.cluster.get("c", "/v1/lictor/doctor", token=self.token))["Checks"]
        return next(each["Findings"] for each in checks if each["Code"] == "rollout-abandoned")

    async def report(self):
        while True:
            await asyncio.sleep(REPORT_INTERVAL)
            with suppress(OSError, AssertionError):  # a proxy loses reports during a fault
                routes = msgspec.to_builtins(self.traffic.report(await self.splitter()))
                proxy = {"ProxyID": "web-proxy", "Service": "web", "DataPlane": "builtin"}
                await self.put("lictor/proxies", proxy | {"Routes": routes})

    async def kill(self):
        self.is_cut_off = True

    async def run(self, *flags, at=None, request=None):
        """``at`` has a coroutine function for the time after a write, by its number from 1."""
        events, writes, self.is_cut_off = dict(at or {}), 0, False

        async def through(send, method, target):
            nonlocal writes
            if target == "/sleep":
                await asyncio.sleep(1)
                if event := events.pop(writes, None):
                    await event()
                return 200, b""
            writes += method != "GET"
            if not self.is_cut_off:
                with suppress(OSError):
                    return await (request(send, method, target) if request else send())
            return None

        words = ("rollout", "api", *flags)
        return await self._cli(
            self.cluster, *words, at=self.agent, token=self.token, through=through
        )


def teams(monkeypatch, capfd):
    """The value of a fixture ``team_of``. Unless ``bare``, there are two subsets with instances."""
    cli = SimulatedCLI(monkeypatch, capfd)

    @asynccontextmanager
    async def team_of(cluster, *, bare=False):
        clock, client = cluster.world.host(CALLER).runtime.clock, HTTPClient(ConnectionSettings())
        use_clock(monkeypatch, now=clock.now, wall=clock.wall, sleep=lambda _: client.get("/sleep"))
        team = Team(cluster, cli)
        await team.set_up(bare=bare)
        reports = asyncio.create_task(team.report())
        yield team
        reports.cancel()

    return team_of


def secured(servers=1):
    return simulated(servers, form=form_with_acls, **{"connect.enabled": True})


def json_of(done):
    """The object that a command has printed, after the agents' log lines."""
    return json.JSONDecoder().raw_decode(done.text, done.text.index("{\n"))[0]
