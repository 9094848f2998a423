"""What must hold at every agent within ``RECOVERY_SECONDS`` of the last fault's end."""

import asyncio
import base64
from functools import partial

from support.site import layout
from support.site.base import RequestFailed

from lictor.connect.ca import certificates
from soak.invariants import Broken, hold

from .clients import WRITES
from .incident import CHECK_PATH, KEY_PATH, LEAF_PATH, MARKER_SERVICE, SERVICE_PATH

RECOVERY_SECONDS = 45.0
"""Above the 30 s of a leaf's renewal or a sync's retry, and below the 60 s of a periodic sync."""

MARKER = 2
CONFLICT_REPORT = "conflict"
"""In the error that a server logs when its committed entries are not in the leader's log."""


class NotYet(Exception):
    """An answer is wrong, but of a kind that may lag."""


def expect(actual, expected):
    if actual != expected:
        raise NotYet(f"{actual!r} instead of {expected!r}")


def value_of(entries):
    return int(base64.b64decode(entries[0]["Value"]))


def ports_of(instances):
    return [each["Service"]["Port"] for each in instances]


def statuses_of(instances):
    checks = (check for each in instances for check in each["Checks"])
    return {check["CheckID"]: check["Status"] for check in checks}


class Recovery:
    """The checks. Each is repeated until it passes; ``Broken`` ends that at once."""

    def __init__(self, incident):
        self.incident = incident
        self.site = incident.site
        self.deadline = incident.world.now + RECOVERY_SECONDS
        self.statuses = {}
        self.root = None
        self.keys = {}

    async def verify(self):
        site = self.site
        await self.all_pass({"a write": partial(self.incident.set_markers, MARKER)})
        await self.all_pass({"the agents' own state": self.read_expected})
        checks = (
            self.members, self.write, self.key_reads, self.catalog_reads, self.dns, self.leaves,
            self.watches, self.stored_keys, self.readiness,
        )  # fmt: skip
        await self.all_pass(
            {"voters": self.voters}
            | {f"{c.__name__} at {name}": partial(c, name) for name in site.names for c in checks}
        )
        for name in site.names:
            self.incident.check_running(name)
        self.check_durability()

    async def all_pass(self, checks):
        errors = dict.fromkeys(checks, "no answer")

        async def repeat(what, check):
            delay = 0.25
            while True:
                try:
                    await check()
                except (NotYet, RequestFailed, OSError) as error:
                    errors[what] = repr(error)
                else:
                    del errors[what]
                    return
                await asyncio.sleep(delay)
                delay = min(2 * delay, 2.0)

        tasks = [asyncio.create_task(repeat(*each)) for each in checks.items()]
        try:
            async with asyncio.timeout_at(self.deadline):
                await asyncio.gather(*tasks)
        except TimeoutError:
            lines = "".join(f"\n  {what}: {error}" for what, error in errors.items())
            raise Broken(f"not right within {RECOVERY_SECONDS} s:{lines}") from None
        finally:
            for task in tasks:
                task.cancel()

    async def read_expected(self):
        local = await self.site.api("c1", "shop").get("/v1/agent/checks")
        self.statuses = {"serfHealth": "passing", layout.FLAPPING: local[layout.FLAPPING]["Status"]}
        roots = await self.site.api("s0").get("/v1/connect/ca/roots?consistent")
        (active,) = (each for each in roots["Roots"] if each["Active"])
        self.root = certificates.read_certificate(active["RootCert"])

    async def voters(self):
        found = await self.site.api("s0").get("/v1/operator/raft/configuration")
        peers = sorted((each["Node"], each["Voter"]) for each in found["Servers"])
        expect(peers, [(name, True) for name in self.site.servers])
        for each in found["Servers"]:
            expect(each["Address"], "{}:{}".format(*self.site.address(each["Node"], "server")))

    async def readiness(self, name):
        expect((await self.site.api(name, None).request("GET", "/v1/lictor/ready")).text, "ready")

    async def members(self, name):
        members = await self.site.api(name).get("/v1/agent/members")
        alive = {each["Name"] for each in members if each["Status"] == 1}
        expect(alive & set(self.site.names), set(self.site.names))
        addresses = {each: self.site.address(each)[0] for each in self.site.names}
        expect({it["Name"]: it["Addr"] for it in members if it["Name"] in addresses}, addresses)
        nodes = await self.site.api(name).get("/v1/catalog/nodes")
        expect({it["Node"]: it["Address"] for it in nodes if it["Node"] in addresses}, addresses)
        servers = sorted(each["Name"] for each in members if each["Tags"]["role"] == "consul")
        expect(tuple(servers), self.site.servers)

    async def write(self, name):
        await self.site.api(name, "shop").put(f"/v1/kv/shop/through/{name}", "1")

    async def key_reads(self, name):
        api = self.site.api(name, "shop")
        for mode in ("", "?consistent"):
            value = value_of(await api.get(KEY_PATH + mode))
            hold(value == MARKER, "a linearizable read is stale", name, mode, value)
        expect(value_of(await api.get(f"{KEY_PATH}?stale")), MARKER)
        for key in self.incident.polled_keys:
            for mode in ("", "?stale"):
                response = await api.request("GET", f"/v1/kv/{key}{mode}")
                expect(response.status in {200, 404} or response.text, True)

    async def catalog_reads(self, name):
        api = self.site.api(name, "shop")
        for mode in ("", "?stale", "?consistent", "?cached"):
            expect(ports_of(await api.get(SERVICE_PATH + mode)), [MARKER])
            expect(statuses_of(await api.get(CHECK_PATH + mode)), self.statuses)

    async def dns(self, name):
        marker = await self.site.dns(name, f"{MARKER_SERVICE}.service.consul", "SRV")
        expect([each.rdata.port for each in marker.rr], [MARKER])
        checked = await self.site.dns(name, f"{layout.FLAPPING}.service.consul")
        expect(len(checked.rr), int(self.statuses[layout.FLAPPING] == "passing"))

    async def leaves(self, name):
        for agent, service in self.incident.leaves:
            if agent == name:
                self.check_leaf(await self.site.api(name, "shop").get(LEAF_PATH + service))

    def check_leaf(self, leaf):
        certificate = certificates.read_certificate(leaf["CertPEM"])
        now = self.incident.world.host("client").clock.wall()
        begins, ends = certificate.not_valid_before_utc, certificate.not_valid_after_utc
        if not begins.timestamp() <= now < ends.timestamp():
            raise NotYet(f"the leaf of {leaf['Service']} is valid from {begins} to {ends}")
        if not certificates.is_signed_by(certificate, self.root):
            raise NotYet(f"the active root did not sign the leaf of {leaf['Service']}")

    async def watches(self, name):
        for (agent, path), watch in self.incident.watches.items():
            if agent != name:
                continue
            try:
                expect(watch.latest is not None, True)
                if path.startswith(KEY_PATH):
                    expect(value_of(watch.latest), MARKER)
                elif path.startswith(SERVICE_PATH):
                    expect(ports_of(watch.latest), [MARKER])
                elif path.startswith(CHECK_PATH):
                    expect(statuses_of(watch.latest), self.statuses)
                else:
                    self.check_leaf(watch.latest)
            except NotYet as error:
                raise NotYet(f"{path}: {error}") from None

    async def stored_keys(self, name):
        api = self.site.api(name, "shop")
        response = await api.request("GET", f"/v1/kv/{WRITES}?keys&consistent")
        expect(response.status in {200, 404} or response.text, True)
        self.keys[name] = set(response.json()) if response.status == 200 else set()

    def check_durability(self):
        """All agents agree on the acknowledged writes. Only a reported rollback may lose any."""
        incident, writer = self.incident, self.incident.writer
        acknowledged = {each.key for each in writer.acknowledged}
        views = {frozenset(keys & acknowledged) for keys in self.keys.values()}
        hold(len(views) == 1, "consistent reads disagree", self.keys)
        (stored,) = views
        reports = [each.time for each in incident.log.errors if CONFLICT_REPORT in each.event]
        lost = [
            write.key
            for write in writer.durable()
            if write.key not in stored
            and not any(
                copied <= write.acknowledged and write.sent <= ended <= max(reports, default=0)
                for copied, ended in incident.rollbacks
            )
        ]
        hold(not lost, "acknowledged writes are lost without a report", lost)
        hold(bool(incident.rollbacks) or not reports, "a conflict is reported, but there was none")
