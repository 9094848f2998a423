"""Twelve years of two datacenters in virtual time, with hosts that come and go and no operator.

    PYTHONPATH=tests python -m soak.years [--years N] [--servers N] [--seed N]

The operator starts the cluster, and makes one invitation for each datacenter's group. Then all wall
clocks jump ahead in steps, and the agents run for some seconds after each. Expiries are checked at
the instant of a jump, before any agent can react. Only the mesh's leaves last less than a step.
"""

import argparse
import asyncio
import logging
import tempfile
from collections import Counter, defaultdict
from datetime import UTC, datetime, timedelta
from pathlib import Path

import structlog
from cryptography import x509
from support.managed import Managed, start_enrolled
from support.polling import eventually
from support.simulated_cluster import DAY, simulate

from lictor.cli.commands.init.plan import CA_DAYS, CERTIFICATE_DAYS
from lictor.raft.simulation.world import EPOCH
from lictor.registry.hosts.invitation_rules import MIN_REMOVE_AFTER
from lictor.registry.hosts.rotation import SILENCE, UNATTENDED_WAIT
from lictor.registry.state.commands.hosts.lookup import trust_of

STEP_DAYS = 28
"""Less than the third of its lifetime that a host's certificate has left when it is renewed."""
STEP_SECONDS = 12.0
CHURN_STEPS = 3
DATACENTERS = ("dc1", "dc2")


class Years:
    """``seen`` has the serial numbers of the certificates that were in use, by kind."""

    def __init__(self, cluster, directory):
        self.cluster = cluster
        self.site = Managed(cluster, directory)
        self.day = 0
        self.seen = defaultdict(set)
        self.days_left = {}
        """The least that a certificate of each kind has had."""
        self.events = Counter()
        self._rng = cluster.world.child_rng("years")
        self._invitations = {}
        self._group = {}
        """The running host of each datacenter's group."""

    async def begin(self, *, servers, clients=(), ca_age_days=0):
        """All that the operator ever does."""
        folders = self.site.folders
        folders.begins = datetime.fromtimestamp(EPOCH, UTC) - timedelta(days=ca_age_days)
        folders.days = ca_age_days + CERTIFICATE_DAYS
        secondary = [f"t{number}" for number in range(servers)]
        await self.site.form(servers, clients=clients, secondary=secondary)
        await self.site.until_confirmed()
        for datacenter in DATACENTERS:
            self._invitations[datacenter] = await self.site.invite(
                Datacenter=datacenter,
                NamePrefix="web-",
                TTL="200000h",
                RemoveAfter=f"{MIN_REMOVE_AFTER}s",
            )
            await self._replace_group_host(datacenter)
        await self._until_all_work()

    async def run(self, days):
        """Let at least that many days pass."""
        for step in range(1, -(-days // STEP_DAYS) + 1):
            await self._jump()
            if step % CHURN_STEPS == 0:
                await self._replace_group_host(DATACENTERS[step // CHURN_STEPS % 2])
                await self.reboot(self._rng.choice(sorted(self.cluster.agents)))
            await asyncio.sleep(STEP_SECONDS)
            await self._until_all_work()
            await self._outlast_silence()

    async def reboot(self, *names):
        """Cut the power, and start the agents with the files of their first day."""
        self.cluster.crash(*names)
        for name in names:
            self.events["reboots"] += 1
            if name in self.site.folders:
                await self.site.start(name)
            else:
                await start_enrolled(self.cluster, name)

    async def end(self):
        """Everything survives a power cut, so no old connection has hidden an expiry."""
        await self.reboot(*self.cluster.agents)
        await self._until_all_work()
        await self.site.until_confirmed()

    async def require_no_leftovers(self):
        """The hosts that are gone lose their records and their tokens."""
        await asyncio.sleep(MIN_REMOVE_AFTER + 180)
        for server in ("s0", "t0"):
            hosts = await self.site.hosts(at=server)
            assert hosts.keys() == self.cluster.agents.keys()
            owned = {it for host in hosts.values() for it in host["Tokens"].values()}
            tokens = await self.site.call("GET", "/v1/acl/tokens", at=server)
            others = [it["Description"] for it in tokens if it["AccessorID"] not in owned]
            assert len(others) == 3, others  # anonymous, management and metrics

    async def _outlast_silence(self):
        """A rotation passes over hosts that are down only after a pause, which no jump shortens."""
        trust = trust_of(self.site.state())
        if trust.rotation and trust.rotation.started_at + UNATTENDED_WAIT < self._now.timestamp():
            await asyncio.sleep(SILENCE + STEP_SECONDS)
            await self._until_all_work()

    async def _replace_group_host(self, datacenter):
        if datacenter in self._group:
            self.cluster.wipe(self._group[datacenter])
        self.events["enrollments"] += 1
        name = self._group[datacenter] = f"web-{self.events['enrollments']}"
        self.cluster.world.host(name).clock.wall_error = self.day * DAY
        await start_enrolled(self.cluster, name, self._invitations[datacenter])

    async def _jump(self):
        in_use = [each async for each in self._certificates()]
        self.day += STEP_DAYS
        for host in self.cluster.world.hosts.values():
            host.clock.wall_error = self.day * DAY
        for kind, holder, certificate in in_use:
            left = (certificate.not_valid_after_utc - self._now) / timedelta(days=1)
            assert left > 0, f"day {self.day}: the {kind} of {holder} has expired"
            self.seen[kind].add(certificate.serial_number)
            self.days_left[kind] = min(left, self.days_left.get(kind, left))

    async def _certificates(self):
        for name, agent in self.cluster.agents.items():
            files = agent.port.security.files_in_use()[0]
            own = x509.load_pem_x509_certificate(files.chain)
            yield "agent certificate", name, own
            for root in x509.load_pem_x509_certificates(files.authorities):
                yield "agent CA", name, root
        for name in self._group.values():
            _, *intermediates, root = await self._mesh_path(name, verifier=name)
            yield "mesh root", name, root
            for each in intermediates:
                yield "mesh intermediate", name, each

    async def _mesh_path(self, name, *, verifier):
        """From a leaf of the agent ``name`` to a root that the agent ``verifier`` trusts."""
        leaf = await self.site.call("GET", "/v1/agent/connect/ca/leaf/web", at=name)
        found = await self.site.call("GET", "/v1/agent/connect/ca/roots", at=verifier)
        (active,) = (it["RootCert"] for it in found["Roots"] if it["Active"])
        root = x509.load_pem_x509_certificate(active.encode())
        chain = x509.load_pem_x509_certificates(leaf["CertPEM"].encode())
        path = [chain[0]]
        for issuer in (*chain[1:], root):
            if issuer is root or path[-1].issuer == issuer.subject != root.subject:
                path[-1].verify_directly_issued_by(issuer)
                path.append(issuer)
        return path

    async def _until_all_work(self):
        errors = []

        async def all_work():
            try:
                await self._use_everything()
            except (AssertionError, ValueError) as error:
                errors.append(error)
                return False
            return True

        try:
            await eventually(all_work, within=120, interval=2)
        except AssertionError:
            raise AssertionError(f"day {self.day}: the cluster does not work") from errors[-1]

    async def _use_everything(self):
        site, cluster = self.site, self.cluster
        for name, agent in cluster.agents.items():
            assert not agent.credentials.removed.done(), name
            other = DATACENTERS[agent.config.datacenter == "dc1"]
            assert await site.call("PUT", f"/v1/kv/day?dc={other}", self.day, at=name)
            assert (await cluster.dns(name, f"{name}.node.consul")).rr, name  # its DNS token
            await cluster.call(name, "GET", "/v1/acl/token/self", token=agent.tokens.agent)
        near, far = self._group.values()
        assert (await site.hosts(at=far)).keys() >= cluster.agents.keys()  # replication
        for name, verifier in ((near, far), (far, near)):
            for each in await self._mesh_path(name, verifier=verifier):
                assert each.not_valid_before_utc <= self._now < each.not_valid_after_utc, each

    @property
    def _now(self):
        return datetime.fromtimestamp(self.cluster.world.host("s0").clock.wall(), UTC)


async def live(cluster, directory, years, servers):
    """The long form. The client ``c0`` is switched off for all but the first day."""
    world = Years(cluster, directory)
    await world.begin(servers=servers, clients=["c0"])
    cluster.crash("c0")
    for year in range(1, years + 1):
        await world.run(round(365.25 * year) - world.day)
        print(f"day {world.day}:", {kind: len(it) for kind, it in world.seen.items()}, flush=True)
    await world.reboot("c0")
    await world.end()
    await world.require_no_leftovers()
    for kind, serials in world.seen.items():
        print(f"{kind}: {len(serials)} used, at least {world.days_left[kind]:.0f} days left")
        assert len(serials) > 1 or world.day < CA_DAYS, f"the {kind} was never replaced"
    print(dict(world.events))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--years", type=int, default=12)
    parser.add_argument("--servers", type=int, default=3, help="in each datacenter")
    parser.add_argument("--seed", type=int, default=1)
    arguments = parser.parse_args()
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.ERROR))
    with tempfile.TemporaryDirectory() as root:
        directory = Path(root) / "folders"  # its name is part of the seed
        simulate(
            lambda cluster: live(cluster, directory, arguments.years, arguments.servers),
            seed=arguments.seed,
        )


if __name__ == "__main__":
    main()
