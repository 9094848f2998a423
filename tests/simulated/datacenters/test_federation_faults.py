"""Two datacenters of three servers under WAN partitions, elections, restores and root rotations.

The secondary must converge, and never have a set of intentions that the primary never had.
"""

import asyncio
import os
from contextlib import suppress
from random import Random

import msgspec
import pytest
from cryptography import x509
from support.polling import eventually
from support.simulated_acl import MANAGED, ROOT
from support.simulated_cluster import SimulatedCluster, simulate
from support.soak import SOAK

from lictor.connect.ca import certificates
from lictor.registry.fsm.fsm import FSM
from lictor.registry.model.operator.federation import ReadFederation
from lictor.registry.server.federation import stream
from lictor.registry.state.commands.federation.replication import rows
from lictor.registry.state.table import plain

pytestmark = pytest.mark.slow

FIRST = int(os.environ.get("SEED") or 0)
SEEDS = range(FIRST, FIRST + (500 if SOAK else 2))
FAULTS = 10
SERVICES = ("web", "api", "db", "*")
SETTINGS = {"primary_datacenter": "dc1", "connect.enabled": True}
SECURED = MANAGED | {"acl.enable_token_replication": True, "acl.tokens.replication": ROOT}
ROOTS = "/v1/connect/ca/roots"


def content(state, name, table=None):
    return frozenset(
        msgspec.msgpack.encode(plain(record, 0, 0), order="deterministic")
        for of, _, record in rows(state, name)
        if table in {None, of}
    )


class Federation:
    def __init__(self, primary, seed, monkeypatch):
        self.primary, self.world, self.rng = primary, primary.world, Random(seed)
        self.secondary = SimulatedCluster(self.world, prefix="t")
        self.is_secured = seed % 2 == 1
        self.had = {frozenset()}
        self.foreign = []
        self.writes = 0
        self.backups = {primary: [], self.secondary: []}
        self._starting = primary
        initialize = FSM.__init__

        def observed(machine, *arguments, **options):
            initialize(machine, *arguments, **options)
            is_primary = self._starting is primary
            machine.listen(lambda _: self.observe(machine.state, is_primary))

        monkeypatch.setattr(FSM, "__init__", observed)
        monkeypatch.setattr(stream, "PART_BYTES", self.rng.choice((200, stream.PART_BYTES)))

    def observe(self, state, is_primary):
        intentions = content(state, "mesh", "intentions")
        if is_primary:
            self.had.add(intentions)
        elif intentions not in self.had:
            self.foreign.append(state.index)

    async def form(self):
        settings = SETTINGS | (SECURED if self.is_secured else {})
        await self.primary.form(3, **settings, retry_join_wan=["s0"])
        self._starting = self.secondary
        wan = {"retry_join_wan": self.primary.names, "retry_interval_wan": "1s"}
        await self.secondary.form(3, **settings, datacenter="dc2", **wan)
        await self.until_converged()

    def cluster(self):
        return self.rng.choice((self.primary, self.secondary))

    async def attempt(self, cluster, method, path, body=b""):
        name = self.rng.choice(cluster.names)
        with suppress(OSError):
            return await cluster.request(name, method, path, body, token=ROOT, timeout=20.0)
        return 0, b""

    async def write_forever(self):
        rng = self.rng
        for number in range(100_000):
            await asyncio.sleep(rng.expovariate(1))
            source, destination = rng.choice(SERVICES), rng.choice(SERVICES)
            exact = f"/v1/connect/intentions/exact?source={source}&destination={destination}"
            rule = {"Action": rng.choice(("allow", "deny")), "Description": str(number)}
            entry = {"Kind": "service-defaults", "Name": "web", "Meta": {"n": str(number)}}
            requests = [("PUT", exact, rule)] * 3 + [
                ("DELETE", exact),
                ("PUT", "/v1/config", entry),
            ]
            if self.is_secured:
                requests += [("PUT", "/v1/acl/policy", {"Name": f"p{number}"})]
                requests += [("PUT", "/v1/acl/token", {"ExpirationTTL": "1m"})]
            status, _ = await self.attempt(self.cluster(), *rng.choice(requests))
            self.writes += status == 200

    async def cut_wan(self):
        is_one_way, share = self.rng.random() < 0.3, self.rng.choice((0.6, 1))
        for here in self.primary.names:
            for there in self.secondary.names:
                if self.rng.random() < share:
                    self.world.cut(here, there)
                    if not is_one_way:
                        self.world.cut(there, here)

    async def heal(self):
        self.world.heal()

    async def restart_leader(self):
        self._starting = cluster = self.cluster()
        leaders = [name for name, server in cluster.servers.items() if server.raft.is_leader]
        for name in leaders[:1]:
            await cluster.restart(name)

    async def isolate_leader(self):
        """It still reaches the other datacenter."""
        cluster = self.cluster()
        for name in [name for name, server in cluster.servers.items() if server.raft.is_leader]:
            for other in (each for each in cluster.names if each != name):
                self.world.cut(name, other)
                self.world.cut(other, name)

    async def save(self, cluster=None):
        cluster = cluster or self.cluster()
        status, archive = await self.attempt(cluster, "GET", "/v1/snapshot")
        if status == 200:
            self.backups[cluster].append(archive)

    async def restore(self):
        cluster = self.cluster()
        await self.attempt(cluster, "PUT", "/v1/snapshot", self.rng.choice(self.backups[cluster]))

    async def rotate_root(self):
        config = {"PrivateKeyType": "ec", "PrivateKeyBits": self.rng.choice((256, 384, 521))}
        body = {"Provider": "consul", "Config": config}
        await self.attempt(self.primary, "PUT", "/v1/connect/ca/configuration", body)

    async def until_converged(self):
        def records(server):
            state = server.machine.state
            names = ("mesh", "acl", "tokens") if self.is_secured else ("mesh",)
            active = [root.id for root in state.ca_roots.rows.values() if root.active]
            return active, [content(state, name) for name in names]

        async def is_converged():
            servers = [*self.primary.servers.values(), *self.secondary.servers.values()]
            leader = next((each for each in servers[3:] if each.raft.is_leader), None)
            if leader is None or any(records(each) != records(servers[0]) for each in servers):
                return False
            found = await leader.operate(ReadFederation())
            return all(each.state == "replicating" for each in found.streams)

        for _ in range(600):
            if await is_converged():
                return
            await asyncio.sleep(0.5)
        statuses = [
            await each.operate(ReadFederation()) for each in self.secondary.servers.values()
        ]
        pytest.fail(f"no convergence: {statuses}")


@pytest.mark.parametrize("seed", SEEDS)
def test_the_secondary_converges_and_has_only_intentions_that_the_primary_had(seed, monkeypatch):
    async def scenario(primary):
        both = Federation(primary, seed, monkeypatch)
        await both.form()
        for cluster in both.backups:
            await both.save(cluster)
        writers = [asyncio.create_task(both.write_forever()) for _ in range(2)]
        faults = (
            both.cut_wan, both.heal, both.heal, both.restart_leader, both.isolate_leader,
            both.save, both.restore, both.rotate_root,
        )  # fmt: skip
        for _ in range(FAULTS):
            await asyncio.sleep(both.rng.choice((0.1, 1, 3, 12)))
            await both.rng.choice(faults)()
        await both.heal()
        await eventually(lambda: both.writes > 10, within=300.0)
        for writer in writers:
            writer.cancel()
        await asyncio.sleep(10)
        await both.until_converged()
        assert not both.foreign
        assert len(both.had) > 1

        leaf = await both.secondary.call("t0", "GET", "/v1/agent/connect/ca/leaf/web", token=ROOT)
        chain = x509.load_pem_x509_certificates(leaf["CertPEM"].encode())
        roots = (await primary.get("s0", ROOTS))["Roots"]
        root = next(each["RootCert"] for each in roots if each["Active"])
        assert certificates.is_signed_by(chain[1], certificates.read_certificate(root))
        await both.secondary.close()

    simulate(scenario, seed=seed)
