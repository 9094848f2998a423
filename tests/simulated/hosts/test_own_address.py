"""An enrolled host without ``bind_addr`` finds its address, at its start and while it runs.

The simulated network delivers only to a host's one real address. Its other addresses are in the
list of interfaces, and no server reaches them.
"""

import asyncio
from pathlib import Path

import msgspec
import pytest
from support.managed import Managed, enroll_host
from support.simulated_cluster import simulated

from lictor.daemon.hosts.address_finder import PATIENCE, AddressFinder
from lictor.daemon.own_address import await_new_address
from lictor.registry.config.addresses import MissingAddress
from lictor.registry.config.templates import InterfaceAddress
from lictor.registry.hosts import agent_ca, credentials, renewal
from lictor.registry.rpc.host_channel import HostChannel
from lictor.registry.server.hosts.issuer import Issuer

pytestmark = pytest.mark.slow

OLD, LAN = "172.16.0.5", "192.168.1.5"


class Machine:
    """The host ``h``. The route to the servers leaves from the first of its addresses."""

    def __init__(self, cluster):
        self.host = cluster.world.host("h")
        self.real, self.present = self.host.address, []
        self.finder = AddressFinder(
            {"data_dir": "/data"},
            self.host.runtime,
            lambda: self.present,
            lambda _: self.present[0].address if self.present else "",
        )

    def has(self, **addresses):
        self.present = [InterfaceAddress(name, it, 24) for name, it in addresses.items()]

    async def ran_with(self, **addresses):
        self.has(**addresses)
        await self.host.spawn(self.finder.remember(self.present[0].address))

    def enrolled_at(self, address):
        held = credentials.read_credentials("/data", self.host.disk.read)
        held = msgspec.structs.replace(held, enrollment=credentials.Enrollment(address=address))
        self.host.disk.write_atomic(Path("/data", credentials.FILE), msgspec.json.encode(held))

    def start(self):
        return self.host.spawn(self.finder.wait(print))

    async def starts_at(self, *, within):
        return await asyncio.wait_for(self.start(), within)

    def run_at(self, address):
        """A task that ends when the agent exits."""
        return self.host.spawn(await_new_address(address, self.finder, self.host.clock))


async def enrolled(cluster, tmp_path, servers=1, *, is_server=False):
    site = await Managed(cluster, tmp_path).form(servers)
    await enroll_host(cluster, "h", await site.invite(Server=is_server))
    return Machine(cluster)


either_role = pytest.mark.parametrize("is_server", [False, True])


@either_role
@pytest.mark.parametrize("remembers", [True, False])
@pytest.mark.parametrize("servers_run", [True, False])
@simulated()
async def test_a_host_waits_for_a_late_tunnel(cluster, tmp_path, is_server, remembers, servers_run):
    machine = await enrolled(cluster, tmp_path, is_server=is_server)
    if remembers:
        await machine.ran_with(wg0=machine.real, eth0=LAN)
    if not servers_run:
        cluster.crash("s0")
    machine.has(eth0="192.168.1.6")  # with a new lease, too
    with pytest.raises(MissingAddress, match=machine.real):
        await machine.start()
    starting = machine.start()
    await asyncio.sleep(12)
    machine.has(wg0=machine.real, eth0=LAN)
    assert await asyncio.wait_for(starting, 5) == machine.real


@either_role
@simulated()
async def test_a_new_lease_that_a_server_reaches_is_taken_at_once(cluster, tmp_path, is_server):
    machine = await enrolled(cluster, tmp_path, 3, is_server=is_server)
    await machine.ran_with(eth0=OLD)
    cluster.crash("s0", "s1")  # no leader is needed
    machine.has(ens3=machine.real)
    assert await machine.starts_at(within=1) == machine.real


@either_role
@simulated()
async def test_a_new_lease_that_no_server_reaches_is_not_taken(cluster, tmp_path, is_server):
    machine = await enrolled(cluster, tmp_path, is_server=is_server)
    await machine.ran_with(eth0=OLD)
    machine.has(eth0=LAN)
    with pytest.raises(MissingAddress):
        await machine.start()


@simulated()
async def test_another_host_at_the_same_address_is_no_proof(cluster, tmp_path):
    machine = await enrolled(cluster, tmp_path)
    await machine.ran_with(eth0=OLD)
    other = cluster.world.host("other")
    await other.spawn(other.runtime.network.serve_stream(asyncio.Protocol, other.address, 8301))
    machine.has(eth0=other.address)
    with pytest.raises(MissingAddress):
        await machine.start()


@simulated()
async def test_a_server_calls_back_only_for_a_host_and_not_to_itself(cluster, tmp_path):
    machine = await enrolled(cluster, tmp_path)
    held = credentials.read_credentials("/data", machine.host.disk.read)
    server, roots = held.grant.placement.servers[0], renewal.root_keys(held.grant.roots)

    def call_back(key, address):
        channel = HostChannel(machine.host.runtime, key=key, root_keys=roots)
        return machine.host.spawn(channel.call_back(server, address))

    assert await call_back(held.key, server) is True
    assert await call_back(held.key, f"{machine.real}:8301") is False
    assert await call_back(held.key, "localhost:8300") is False
    assert await call_back(agent_ca.make_key(), server) is None
    for own in ("127.0.0.1", "0.0.0.0", "[::1]", "[::ffff:127.0.0.1]"):
        assert await call_back(held.key, f"{own}:8300") is None


@pytest.mark.parametrize("remembers", [True, False])
@simulated()
async def test_a_server_that_nobody_answers_takes_its_new_lease(cluster, tmp_path, remembers):
    machine = await enrolled(cluster, tmp_path, is_server=True)
    cluster.crash("s0")
    lease = LAN if remembers else f"{machine.real.rpartition('.')[0]}.200"
    if remembers:
        await machine.ran_with(eth0=machine.real, docker0="172.17.0.1")
    machine.has(docker0="172.17.0.1", eth0=lease)
    assert await machine.starts_at(within=10) == lease


@simulated()
async def test_a_server_that_cannot_call_back_proves_the_route(cluster, tmp_path, monkeypatch):
    machine = await enrolled(cluster, tmp_path)
    monkeypatch.setattr(Issuer, "_call_back", Issuer._as_leader)  # as older releases answer
    await machine.ran_with(eth0=OLD)
    machine.has(eth0=LAN, eth1=machine.real)
    with pytest.raises(MissingAddress):
        await machine.start()
    machine.has(eth0=machine.real)
    assert await machine.starts_at(within=1) == machine.real


@simulated()
async def test_a_host_without_a_record_starts_where_it_last_got_a_certificate(cluster, tmp_path):
    machine = await enrolled(cluster, tmp_path)
    machine.enrolled_at(OLD)
    cluster.crash("s0")
    machine.has(eth0=machine.real)
    assert await machine.starts_at(within=0.1) == machine.real


@simulated()
async def test_a_host_takes_its_other_network_only_after_a_wait(cluster, tmp_path):
    machine = await enrolled(cluster, tmp_path)
    await machine.ran_with(wg0=OLD, eth0=machine.real)
    machine.has(eth0=machine.real)
    starting = machine.start()
    await asyncio.sleep(PATIENCE - 1)
    assert not starting.done()
    assert await asyncio.wait_for(starting, 3) == machine.real


@simulated()
async def test_a_running_agent_exits_only_for_an_address_that_works(cluster, tmp_path):
    machine = await enrolled(cluster, tmp_path)
    await machine.ran_with(eth0=OLD)
    running = machine.run_at(OLD)
    for addresses, seconds in [
        ({"eth0": OLD}, 1),
        ({"eth0": machine.real}, 3),
        ({"eth0": OLD}, 20),
        ({}, 60),
        ({"eth0": LAN}, 60),
    ]:
        machine.has(**addresses)
        await asyncio.sleep(seconds)
        assert not running.done(), addresses
    machine.has(eth0=machine.real)
    await asyncio.wait_for(running, 11)
    cluster.crash("s0")
    assert await machine.starts_at(within=0.1) == machine.real


@simulated()
async def test_a_running_agent_returns_to_its_tunnel_and_stays(cluster, tmp_path):
    machine = await enrolled(cluster, tmp_path)
    machine.has(eth0=LAN)
    running = machine.run_at(LAN)
    await asyncio.sleep(60)
    assert not running.done()
    machine.has(wg0=machine.real, eth0=LAN)
    await asyncio.wait_for(running, 11)
    assert await machine.starts_at(within=0.1) == machine.real
    running = machine.run_at(machine.real)
    machine.has(eth0=LAN, wg0=machine.real)
    await asyncio.sleep(60)
    assert not running.done()
