"""The faults of an incident. Each has ended, and all agents run, when its function returns."""

import asyncio
from contextlib import suppress
from functools import partial

from support.polling import eventually
from support.site.simulated import SimulatedSite

from lictor.registry.membership.events import MemberStatus
from soak.invariants import hold

from .copies import copies_come_and_go
from .incident import LEAF_PATH

HOUR = 3600.0
FAILOVER_SECONDS = 10.0
"""The time within which two of three servers accept writes again."""
ANSWER_SECONDS = 25.0
"""The time within which every write has an answer: a wait for a leader, and one for a commit."""
HANGS_FOR = 40.0


# -- ordinary faults, which are mixed with the others ---------------------------------------------


async def crash(incident):
    await incident.reboot(incident.victim(), incident.rng.uniform(0.0, 3.0))


async def partition(incident):
    """One agent is cut off from the others, in one direction or both. Clients reach them all."""
    cut_off(incident, incident.victim(), incident.site.names)
    await incident.pause(0.5, 4.0)
    incident.world.heal()


def cut_off(incident, victim, others):
    world = incident.world
    ways = incident.rng.choice(("in", "out", "in out", "in out")).split()
    for other in others:
        if other != victim and "in" in ways:
            world.cut(other, victim)
        if other != victim and "out" in ways:
            world.cut(victim, other)


# -- clusters that meet ---------------------------------------------------------------------------


async def other_cluster(incident, meet):
    """Run ``meet(other)`` beside a cluster with the same datacenter name and gossip key."""
    number = len(incident.world.hosts)
    servers = tuple(f"x{number}-{each}" for each in range(incident.rng.choice((1, 1, 3))))
    other = SimulatedSite(incident.world, servers=servers, clients=())
    await other.form()
    keys = [f"other/{each}" for each in range(incident.rng.choice((1, 10)))]
    for key in keys:
        await other.api(servers[0], "management").put(f"/v1/kv/{key}", "1")
    await meet(other)
    for name in servers:
        api = other.api(name, "management")
        hold(not other.agents[name].failed.done(), "the other cluster stopped", name)
        found = await api.get("/v1/kv/?keys&consistent")
        hold(found == keys, "the other cluster's keys changed", name, found)
        members = {each["Name"] for each in await api.get("/v1/agent/members")}
        hold(members.isdisjoint(incident.site.names), "the clusters merged", name, members)
    for name in servers:
        other.kill(name)


async def mistaken_join(incident):
    async def meet(other):
        ends = [(incident.site, incident.victim()), (other, other.servers[0])]
        incident.rng.shuffle(ends)
        (site, name), (_, target) = ends
        with suppress(OSError):  # the agent may be down
            path = f"/v1/agent/join/{site.address(target)[0]}"
            await site.api(name, "management").request("PUT", path)
        await incident.pause(2.0, 4.0)

    await other_cluster(incident, meet)


async def client_of_both(incident):
    """The ``retry_join`` of a new or an existing client agent names a server of each cluster."""

    async def meet(other):
        site = incident.site
        seeds = [incident.rng.choice(site.servers), other.servers[0]]
        incident.rng.shuffle(seeds)
        if incident.rng.random() < 0.5:
            site.overrides["c0"] = {"retry_join": seeds}
            await incident.reboot("c0")
            await incident.pause(2.0, 4.0)
            site.overrides["c0"] = {}
        else:
            name = f"new{len(incident.world.hosts)}"
            site.overrides[name] = {"retry_join": seeds}
            await site.launch(name)
            await incident.pause(2.0, 4.0)
            incident.kill(name)

    await other_cluster(incident, meet)


async def old_server(incident):
    """All servers are rebuilt from a snapshot. Later one is started on its old directory."""
    site, writer = incident.site, incident.writer
    *_, returning = await incident.roles()
    # An earlier fault may have emptied its log, and an empty server may join the new cluster.
    await eventually(lambda: site.agents[returning].server.machine.state.index, within=60)
    saved, archive = await save_snapshot(incident)
    await incident.pause(0.0, 1.0)
    disk = incident.world.host(returning).disk
    old = disk.backup()
    for name in site.servers:
        incident.kill(name)
        incident.world.host(name).disk.restore(None)
    for name in site.servers:
        await site.launch(name)
    # The writer may reach the new servers first.
    await restore_snapshot(incident, site.servers[0], saved, archive, "?allow-other-cluster")
    for name in site.servers:
        await site.set_agent_tokens(name)
    await incident.roles()

    incident.kill(returning)
    new = disk.backup()
    disk.restore(old)
    await site.launch(returning)
    await incident.pause(1.0, 3.0)
    current = next(name for name in site.servers if name != returning)
    key = await site.until(lambda: writer.write(current), within=FAILOVER_SECONDS)
    with suppress(TimeoutError):  # it may wait for a leader
        api = site.api(returning, "shop")
        response = await api.request("GET", f"/v1/kv/{key}?consistent", timeout=2.0)
        hold(response.status >= 403 and response.status != 404, "an old server answers", response)
    incident.kill(returning)
    disk.restore(new)
    await site.launch(returning)


# -- lost state -----------------------------------------------------------------------------------


async def rolled_back_follower(incident):
    """A follower returns with an older copy of its directory. The others have every write."""
    _, follower, _ = await incident.roles()
    disk = incident.world.host(follower).disk
    backup = disk.backup()
    await write_some(incident, follower)
    incident.kill(follower)
    disk.restore(backup)
    await incident.site.start(follower)


async def rolled_back_quorum(incident):
    """A rolled-back follower and one that was down elect a leader that lacks committed writes."""
    site, world = incident.site, incident.world
    leader, follower, absent = await incident.roles()
    disk = world.host(follower).disk
    backup, copied = disk.backup(), world.now
    incident.kill(absent)
    await write_some(incident, leader)
    incident.kill(follower)
    disk.restore(backup)
    is_paused = incident.rng.random() < 0.5
    if is_paused:
        world.pause(leader)
    else:
        incident.kill(leader)
    incident.rollbacks.append((copied, world.now))
    await site.launch(follower)
    await site.launch(absent)
    await write_some(incident, follower)
    if is_paused:
        world.resume(leader)
    else:
        await site.launch(leader)
    await incident.pause(1.0, 2.0)


async def write_some(incident, name):
    """Write a few keys, or so many that the log is compacted."""
    for _ in range(incident.rng.choice((3, 10, 50))):
        await incident.site.until(lambda: incident.writer.write(name))


async def restore(incident):
    """A snapshot from before a check failed, and perhaps the root was rotated, is restored."""
    await incident.report_check(passing=True)
    saved, archive = await save_snapshot(incident)
    await incident.report_check(passing=False)
    if incident.rng.random() < 0.2:
        await incident.site.until(lambda: rotated(incident.site))
    await incident.pause(0.5, 2.0)
    await restore_snapshot(incident, incident.victim(), saved, archive)


async def rotated(site):
    await site.rotate_root()
    return True


async def save_snapshot(incident):
    began = incident.world.now
    return began, (await incident.insist("s0", "management", "GET", "/v1/snapshot")).body


async def restore_snapshot(incident, name, saved, archive, query=""):
    await incident.insist(name, "management", "PUT", f"/v1/snapshot{query}", archive)
    incident.writer.discarded.append((saved, incident.world.now))


# -- the host -------------------------------------------------------------------------------------


async def no_descriptors(incident):
    """Some agents can open no file or socket, while writes through another make snapshots due."""
    site = incident.site
    entry = incident.rng.choice(site.clients)
    hosts = [incident.world.host(name) for name in incident.some_agents() if name != entry]
    for host in hosts:
        host.exhaust_descriptors()
    with suppress(TimeoutError):
        async with asyncio.timeout(3.0):
            for _ in range(30):
                await incident.writer.write(entry)
    await incident.pause(0.5, 4.0)
    for host in hosts:
        host.release_descriptors()


async def blocked_disks(incident):
    """The disks of some servers are full or hang. Each write gets an answer, and a true one."""
    site, rng = incident.site, incident.rng
    await incident.roles()
    disks = [incident.world.host(each).disk for each in rng.sample(site.servers, rng.randint(1, 3))]
    usual = [(disk.capacity, disk.delay) for disk in disks]
    for disk in disks:
        if rng.random() < 0.6:
            disk.fill(free=rng.choice((0, 300, 5000)))
        else:
            disk.delay = (HANGS_FOR, HANGS_FOR)
    refused = []

    async def write(name, key):
        api = site.api(name, "shop")
        response = await api.request("PUT", f"/v1/kv/{key}", "1", timeout=ANSWER_SECONDS)
        if response.status != 200 and response.headers.get("x-lictor-outcome") != "unknown":
            refused.append(key)

    for _ in range(rng.randint(1, 3)):
        prefix = f"shop/blocked/{incident.world.now}"
        await asyncio.gather(*(write(name, f"{prefix}/{name}") for name in site.names))
        await incident.pause(0.0, 6.0)
    for disk, (capacity, delay) in zip(disks, usual, strict=True):
        disk.capacity, disk.delay = capacity, delay
    await site.cluster.until_ready(*site.servers, within=2 * HANGS_FOR)
    stored = (await incident.insist("s0", "shop", "GET", "/v1/kv/shop/?keys&consistent")).json()
    hold(set(refused).isdisjoint(stored), "a refused write was applied", refused, stored)


async def clock_jump(incident):
    """Some wall clocks jump and are corrected. Leaves are signed in between."""
    site = incident.site
    clocks = [incident.world.host(name).clock for name in incident.some_agents()]
    error = incident.rng.choice((2 * HOUR, 96 * HOUR, -HOUR, -96 * HOUR))
    for clock in clocks:
        clock.wall_error = error
    await incident.pause(0.0, 1.0)
    service = f"shop-{len(incident.leaves)}"
    for name in (incident.rng.choice(site.servers), *site.clients):
        incident.leaves.append((name, service))
        for each in (service, "shop-web"):
            with suppress(OSError):  # the agent may be down
                await site.api(name, "shop").request("GET", LEAF_PATH + each, timeout=1.0)
    await incident.pause(0.5, 3.0)
    for clock in clocks:
        clock.wall_error = 0.0


async def lost_link(incident):
    """One host or two are cut off until they suspect all others. None of those may fail."""
    site, world, rng = incident.site, incident.world, incident.rng
    victims = {incident.victim(), *rng.sample(site.clients, rng.randint(0, 1))}
    healthy = [name for name in site.names if name not in victims]
    await incident.roles()
    await asyncio.sleep(FAILOVER_SECONDS)  # an earlier fault may still fail its own victim
    request = partial(incident.insist, healthy[0], "management")
    sessions = {
        name: (await request("PUT", "/v1/session/create", {"Node": name})).json()["ID"]
        for name in healthy
    }
    for victim in sorted(victims):
        cut_off(incident, victim, healthy)
    await incident.pause(*rng.choice(((1.0, 60.0), (22.0, 28.0))))
    world.heal()
    await asyncio.sleep(FAILOVER_SECONDS)
    for name, session in sessions.items():
        found = (await request("GET", f"/v1/session/info/{session}")).json()
        hold(found, "another host's outage ended a session", name, victims)


# -- restarts -------------------------------------------------------------------------------------


async def fast_restarts(incident):
    """All servers restart at once, while a client agent is asked for a key that is new to it."""
    site = incident.site

    async def read(name, key):
        with suppress(OSError):
            response = await site.api(name, "shop").request("GET", f"/v1/kv/{key}", timeout=3.0)
            hold(not 400 <= response.status < 500, "a key or token is forgotten", name, response)

    disks = [incident.world.host(name).disk for name in site.servers]
    usual = disks[0].delay
    for disk in disks:  # a start takes long enough for requests to arrive during it
        disk.delay = (0.05, 0.25)
    for _ in range(incident.rng.randint(1, 2)):
        key = await site.until(lambda: incident.writer.write("s0"))
        incident.polled_keys.append(key)
        name = incident.rng.choice(site.clients)
        async with asyncio.TaskGroup() as group:
            for server in site.servers:
                group.create_task(incident.reboot(server, incident.rng.uniform(0.2, 1.0)))
            for _ in range(8):
                group.create_task(read(name, key))
                await asyncio.sleep(0.3)
    for disk in disks:
        disk.delay = usual


async def two_reboots(incident):
    """A follower is down long enough for a removal. Soon after its return the leader fails."""
    site = incident.site
    _, follower, _ = await incident.roles()
    await incident.reboot(follower, incident.rng.uniform(15.0, 22.0))
    await incident.pause(0.5, 3.0)
    leader = await site.leader()
    incident.kill(leader)
    survivor = next(name for name in site.servers if name != leader)
    await site.until(lambda: incident.writer.write(survivor), within=FAILOVER_SECONDS)
    await site.launch(leader)


# -- addresses ------------------------------------------------------------------------------------


async def new_address(incident):
    """An agent restarts at a new address. That may have come while it ran, or come late."""
    name, rng = incident.victim(), incident.rng
    late = rng.choice((0.0, 0.0, 12.0))
    incident.readdress(name, late=late)
    await asyncio.sleep(rng.choice((0.0, 2.0, 15.0)))
    await incident.reboot(name)
    await incident.pause(late, 13.0)


async def swapped_addresses(incident):
    """Some agents stop, and each starts at a new address or the former one of another."""
    site, rng = incident.site, incident.rng
    names = rng.choice((site.servers, site.names, rng.sample(site.names, 2)))
    for name in names:
        incident.kill(name)
    free = [incident.readdress(name) for name in names]
    rng.shuffle(free)
    for name, address in zip(names, free, strict=True):
        if rng.random() < 0.6:
            incident.readdress(name, address)
    for name in names:
        await incident.pause(0.0, 1.0)
        await site.launch(name)


async def clone(incident, *, restarts=False):
    """A copy of a server's disk starts. The original may be cut off, alone or with a quorum."""
    site, world, rng = incident.site, incident.world, incident.rng
    await site.cluster.until_ready(*site.servers)
    original, *others = rng.sample(site.servers, len(site.servers))
    copy = world.host(f"copy{len(world.hosts)}")
    copy.disk.restore(world.host(original).disk.backup())
    await write_some(incident, original)
    quorum = [original, others[0]]
    far = quorum if restarts else rng.choice(([], [original], quorum))
    for near in (*site.names, copy.name):
        for name in far if near not in far else ():
            world.cut(near, name)
            world.cut(name, near)
    await incident.pause(0.0, 1.0)
    if restarts:
        name = rng.choice((others[-1], others[-1], *far))
        if name not in far and rng.random() < 0.5:
            incident.readdress(name)
        await incident.reboot(name)
    await site.cluster.start(copy.name, **site.settings(original) | {"node_name": original})
    await incident.pause(4.0, 20.0)
    incident.log.add("fault", "the links are healed")
    world.heal()
    await incident.pause(0.0, 10.0)
    incident.kill(copy.name)
    await site.cluster.until_ready(*site.servers, within=120.0)


async def restart_beside_clone(incident):
    """A server restarts during a partition, which has a clone on the side of the minority."""
    await clone(incident, restarts=True)
    site = incident.site

    def is_gossip_right():
        members = (
            site.agents[at].cluster.pool.member(it) for at in site.names for it in site.names
        )
        return all(
            it and (it.status, it.address) == (MemberStatus.ALIVE, site.address(it.name)[0])
            for it in members
        )

    # An agent that met the clone first holds the name until 30 s after the clone has failed.
    await eventually(is_gossip_right, within=120.0, interval=1.0)


ORDINARY = (crash, partition)

OVERLAPPING = (mistaken_join, client_of_both, restore, no_descriptors, clock_jump, fast_restarts)
"""An ordinary fault strikes while one of these lasts."""

EXCLUSIVE = (
    old_server,
    rolled_back_follower,
    rolled_back_quorum,
    two_reboots,
    lost_link,
    new_address,
    swapped_addresses,
    clone,
    restart_beside_clone,
    copies_come_and_go,
    blocked_disks,
)
"""These use up the cluster's fault tolerance, so an ordinary fault comes before or after them."""

FAULTS = OVERLAPPING + EXCLUSIVE
