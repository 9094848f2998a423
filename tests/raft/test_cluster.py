"""Several members, the shipped driver and transport, in a simulated world."""

import asyncio

import pytest
from support.raft_cluster import PORT, RaftGroup, StaticKeyring, run_group, with_raft_group
from support.scenarios import in_world
from support.soak import SOAK

from lictor.raft.errors import ChangeRefused, HandingOver, NotLeader, OutcomeUnknown, StorageError
from lictor.raft.membership import Change, ChangeKind, ChangeSet, Configuration
from lictor.raft.messages import ReadIndex
from lictor.raft.transport.handshake import Versions
from lictor.raft.transport.tcp import PeerTransport


@with_raft_group(seed=1)
async def test_three_members_form_a_cluster_and_agree(cluster, world):
    for number in range(20):
        await cluster.write(b"%d" % number)
    await cluster.settle()
    cluster.check()
    leader = cluster.leader()
    assert len(leader.configuration.voters) == 3
    assert len(leader.configuration.addresses) == 3
    followers = [node for node in cluster.nodes.values() if node is not leader]
    assert {node.leader_id for node in followers} == {leader.node_id}
    assert all(node.last_contact() < 1.0 for node in followers)
    with pytest.raises(NotLeader) as refusal:
        followers[0].propose(b"x")
    assert refusal.value.leader == leader.node_id


@with_raft_group(seed=2)
async def test_another_leads_when_the_leader_crashes_and_it_comes_back(cluster, world):
    await cluster.write(b"before")
    world.crash("n1")
    del cluster.nodes["n1"]
    cluster.ledgers.pop("n1")
    began = world.now
    leader = await cluster.led()
    assert world.now - began < 4.0
    await cluster.write(b"meanwhile")
    await cluster.start("n1")
    await cluster.write(b"after")
    await cluster.settle()
    cluster.check()
    assert cluster.leader() is leader  # the one that returns disturbs nobody


@with_raft_group(seed=4)
async def test_a_cluster_is_upgraded_one_member_after_the_other(cluster, world):
    await cluster.write(b"everybody speaks 1")
    steps = (
        ("n2", Versions(1, 2)),
        ("n3", Versions(1, 2)),
        ("n1", Versions(1, 2)),  # nobody needs 1 any more
        ("n3", Versions(2, 3)),
        ("n1", Versions(2, 3)),
    )
    for number, (name, versions) in enumerate(steps):
        cluster.crash(name)
        await cluster.write(b"%d: without %s" % (number, name.encode()))
        cluster.versions[name] = versions
        await cluster.start(name)
        await cluster.settle()
        await cluster.write(b"%d: with %s" % (number, name.encode()))
    await cluster.settle()
    cluster.check()


@with_raft_group(seed=5)
async def test_a_pool_may_change_its_key_while_members_reconnect(cluster, world):
    old, new = b"o" * 32, b"n" * 32
    keyrings = ((), (old,), (old, new), (new, old), (new,))
    for number, keys in enumerate(keyrings):
        if keys:
            cluster.keys = StaticKeyring(*keys)
        for name in ("n1", "n2", "n3"):
            cluster.crash(name)
            await asyncio.sleep(0.1)
            await cluster.start(name)
            if number > 1:
                await cluster.settle()  # no member is kept out at any step
        await cluster.settle()
        await cluster.write(b"%d" % number)
    await cluster.settle()
    cluster.check()


@with_raft_group(seed=3)
async def test_a_leader_that_is_cut_off_loses_its_lease_before_another_leads(cluster, world):
    old = cluster.leader()
    assert await old.read_index() == old.applied_index
    assert old.has_lease()
    pending = []
    world.partition(["n1"])
    pending.append(old.propose(b"lost"))
    while not any(node.is_leader for node in cluster.nodes.values() if node is not old):
        holders = [node for node in cluster.nodes.values() if node.has_lease()]
        assert len(holders) <= 1
        await asyncio.sleep(0.005)
    assert not old.has_lease()
    await asyncio.sleep(2.0)
    assert not old.is_leader  # it has lost its quorum
    assert isinstance((await asyncio.gather(*pending, return_exceptions=True))[0], OutcomeUnknown)
    await cluster.write(b"new")
    world.heal()
    await cluster.settle()
    cluster.check()


async def at_once(condition):
    """Wait until ``condition`` holds, and hardly longer."""
    for _ in range(100_000):
        if condition():
            return
        await asyncio.sleep(0.0001)
    raise AssertionError("it never came true")


@with_raft_group(seed=3, heartbeat_ticks=6)
async def test_a_lease_counts_from_its_round_also_when_a_write_starts_it(cluster, world):
    """A leader's own disk commits its first entry, which lets a read ask whether it still leads."""
    new, host = cluster.nodes["n2"], world.host("n2")
    host.disk.delay = (0.1, 0.1)
    world.host("n3").disk.delay = (0.3, 0.3)
    cluster.leader().transfer(new.node_id)
    await at_once(lambda: new.role == "leader")
    host.spawn(new.read_index())
    await at_once(lambda: new.is_leader)
    end = world.now + 0.9
    host.pause()
    await asyncio.sleep(0.1)  # it is answered, and hears that late
    world.partition(["n2"])
    host.resume()
    await asyncio.sleep(0.01)
    assert new.has_lease()
    await asyncio.sleep(end - world.now)
    assert not new.has_lease()


@with_raft_group(seed=4)
async def test_a_follower_read_sees_acknowledged_writes(cluster, world):
    leader = cluster.leader()
    follower = next(node for node in cluster.nodes.values() if node is not leader)
    index = await leader.propose(b"x")
    assert await follower.read_index() >= index
    assert follower.applied_index >= index
    reads = await asyncio.gather(*[follower.read_index() for _ in range(50)])
    assert min(reads) >= index


@with_raft_group(seed=5)
async def test_a_read_without_a_quorum_fails_in_time(cluster, world):
    world.partition(["n1"], ["n2"], ["n3"])
    began = world.now
    with pytest.raises(NotLeader):
        await cluster.nodes["n1"].read_index()
    assert world.now - began < 7.0


@with_raft_group(seed=6)
async def test_leadership_is_handed_over_on_request(cluster, world):
    old, new = cluster.nodes["n1"], cluster.nodes["n2"]
    await old.read_index()
    assert old.has_lease()
    old.transfer(new.node_id)
    assert not old.has_lease()
    await cluster.led(without=["n1", "n3"])
    assert new.is_leader
    await cluster.write(b"x")
    await cluster.settle()
    cluster.check()


@with_raft_group(seed=17)
async def test_a_leader_whose_disk_is_slow_does_not_read_less_than_its_followers(cluster, world):
    """Nothing is committed without it, so no read waits for its disk."""
    leader, follower = cluster.leader(), cluster.nodes["n2"]
    await leader.read_index()
    world.host("n1").disk.delay = (0.5, 0.5)
    write = leader.propose(b"x")
    await asyncio.sleep(0.3)
    index = await follower.read_index()
    assert follower.last_index > index == follower.applied_index == leader.applied_index
    assert leader.has_lease()
    await write


@with_raft_group(seed=17)
async def test_a_follower_whose_disk_hangs_applies_what_it_has(cluster, world):
    leader, follower = cluster.leader(), cluster.nodes["n2"]
    world.host("n2").disk.delay = (0.0001, 0.0001)
    world.host("n3").disk.delay = (0.1, 0.1)
    await leader.propose(b"x")  # n2 has it, and hears with the next that it is committed
    world.host("n2").disk.delay = (3.0, 3.0)
    await leader.propose(b"y")
    await asyncio.sleep(0.2)
    assert cluster.ledgers["n2"].commands[-1][1] == b"x"
    assert follower.applied_index == leader.applied_index - 1


@with_raft_group(seed=19)
async def test_a_leader_with_a_full_disk_transfers_leadership_and_recovers(cluster, world):
    old, disk = cluster.leader(), world.host("n1").disk
    disk.fill()
    with pytest.raises(OutcomeUnknown, match="no space"):
        await old.propose(b"in doubt")
    await cluster.led(without=["n1"], limit=2.0)
    await cluster.write(b"x")
    with pytest.raises(NotLeader):  # what is committed cannot be applied there
        await old.read_index()
    await asyncio.sleep(30.0)
    disk.capacity = 2**40
    await old.read_index()
    await cluster.write(b"y")
    await cluster.settle()
    cluster.check()


@with_raft_group(seed=19)
async def test_a_change_does_not_wait_for_space_where_another_leads(cluster, world):
    old = cluster.leader()
    world.host("n1").disk.fill()
    with pytest.raises(OutcomeUnknown):
        await old.propose(b"in doubt")
    removal = ChangeSet((Change(ChangeKind.REMOVE, cluster.nodes["n3"].node_id),))
    with pytest.raises(NotLeader):
        await asyncio.wait_for(old.propose_change(removal), 5.0)


@with_raft_group(seed=23)
async def test_disks_that_are_all_full_stop_writes_until_there_is_space(cluster, world):
    await cluster.write(b"x")
    disks = [world.host(name).disk for name in cluster.nodes]
    for disk in disks:
        disk.fill()
    with pytest.raises(OutcomeUnknown):
        await cluster.leader().propose(b"in doubt")
    await asyncio.sleep(30.0)
    for disk in disks:
        disk.capacity = 2**40
    await asyncio.wait_for(cluster.write(b"y"), 10.0)
    await cluster.settle()
    cluster.check()


@with_raft_group(seed=18)
async def test_read_contexts_differ_across_restarts(cluster, world):
    """An answer that is late by one life would be taken for a fresh one."""
    asked = []

    class Listening(PeerTransport):
        def send(self, messages):
            asked.extend(each.context for each in messages if isinstance(each, ReadIndex))
            super().send(messages)

    for _ in range(3):
        world.crash("n2")
        node = await cluster.start("n2", transport=Listening)
        await node.read_index()
    assert len(asked) == len(set(asked)) >= 3


async def assert_single_lease(cluster, seconds):
    """Let time pass and look all the while."""
    until = cluster.world.now + seconds
    while cluster.world.now < until:
        holders = [name for name, node in cluster.nodes.items() if node.has_lease()]
        assert len(holders) <= 1, holders
        await asyncio.sleep(0.002)


@with_raft_group(seed=15)
async def test_an_aborted_transfer_may_still_complete(cluster, world):
    """Its last message overrules the voters' half of the lease, however late it arrives."""
    old, new = cluster.nodes["n1"], cluster.nodes["n2"]
    world.pause("n2")
    old.transfer(new.node_id)
    await assert_single_lease(cluster, 2.5)  # until it is given up
    assert old.is_leader
    world.partition(["n1"])
    world.resume("n2")  # and stands with the word of a leader that lives
    await assert_single_lease(cluster, 0.8)
    assert (old.is_leader, new.is_leader) == (True, True)
    world.heal()
    await asyncio.sleep(1.0)
    await cluster.write(b"x")
    assert not old.is_leader
    assert new.has_lease()


@with_raft_group(seed=16)
async def test_a_leader_that_removes_itself_has_no_lease_when_it_hands_over(cluster, world):
    """The transfer's target overrides the lease, and does not notify it: it is no member."""
    old = cluster.leader()
    await old.read_index()
    assert old.has_lease()
    await cluster.change(ChangeKind.REMOVE, old.node_id)
    assert old.is_leader
    for _ in range(30):  # also once everything is applied, and before anybody else leads
        assert not old.has_lease()
        await asyncio.sleep(0.001)
    await assert_single_lease(cluster, 3.0)
    assert cluster.leader() is not old


@pytest.mark.parametrize("seed", range(4))
@with_raft_group()
async def test_a_handed_over_cluster_takes_writes_within_a_few_round_trips(cluster, world, *, seed):
    """Followers that never spoke to each other have no stream: the first append waits for one."""
    world.crash("n2")  # and so end its streams
    new = await cluster.start("n2")
    await cluster.write(b"x")
    await cluster.settle()
    leads = asyncio.Event()
    for node in (new, cluster.nodes["n3"]):
        node.on_leadership(lambda _: leads.set())
    began = world.now
    closing = world.host("n1").spawn(cluster.nodes.pop("n1").close())
    await asyncio.wait_for(leads.wait(), 5.0)
    assert world.now - began < 0.1  # and a heartbeat would take 0.15
    await closing


@with_raft_group(seed=6)
async def test_handing_over_loses_no_outcome_and_refuses_what_the_next_leader_takes(cluster, world):
    old, new = cluster.nodes["n1"], cluster.nodes["n3"]
    before = [old.propose(b"before %d" % number) for number in range(50)]
    handing = asyncio.ensure_future(old.hand_over(new.node_id))
    await asyncio.sleep(0)
    with pytest.raises(HandingOver):
        old.propose(b"meanwhile")
    began = world.now
    assert await handing
    assert all(isinstance(index, int) for index in await asyncio.gather(*before))
    assert world.now - began < 0.1
    await cluster.led(without=["n1", "n2"])
    assert new.is_leader


@with_raft_group(seed=7)
async def test_a_transfer_succeeds_right_after_a_quorum_check(cluster, world):
    leader = cluster.nodes["n1"]
    await asyncio.sleep(2)
    assert leader._driver.core.leadership.quorum_is_active()  # as each election timeout does
    assert await leader.hand_over()


@with_raft_group(seed=7)
async def test_the_leader_stays_when_a_transfer_fails(cluster, world):
    leader = cluster.nodes["n1"]
    with pytest.raises(ChangeRefused):
        await leader.hand_over(12345)
    world.partition(["n3"])
    assert not await leader.hand_over(cluster.nodes["n3"].node_id)
    await cluster.write(b"still here")
    assert leader.is_leader


@with_raft_group(seed=8)
async def test_no_read_waits_long_for_leadership_that_is_handed_over(cluster, world):
    longest = 0.0

    async def read(node):
        nonlocal longest
        began = world.now
        await node.read_index()
        longest = max(longest, world.now - began)

    handing = asyncio.ensure_future(cluster.nodes["n1"].hand_over())
    reads = []
    for _ in range(100):
        reads += [asyncio.ensure_future(read(node)) for node in cluster.nodes.values()]
        await asyncio.sleep(0.001)
    await asyncio.gather(*reads)
    assert await handing
    assert longest < 0.2


@with_raft_group(seed=10)
async def test_a_leader_that_is_stopped_hands_over_first(cluster, world):
    old = cluster.nodes.pop("n1")
    cluster.ledgers.pop("n1")
    began = world.now
    await old.close()
    leader = await cluster.led()
    assert leader is not old
    assert world.now - began < 0.5  # nobody had to wait for an election timeout
    await cluster.write(b"x")
    await cluster.settle()
    cluster.check()


@in_world(seed=12)
async def test_servers_that_know_each_other_bootstrap_together(world):
    cluster = RaftGroup(world, bootstrap=False)
    names = ("n1", "n2", "n3")
    nodes = [await cluster.start(name) for name in names]
    addresses = {
        node.node_id: f"{world.host(name).address}:{PORT}"
        for name, node in zip(names, nodes, strict=True)
    }
    voters = tuple(sorted(addresses))
    configuration = Configuration(voters, addresses=tuple(sorted(addresses.items())))
    for node in nodes:
        await node.bootstrap(configuration)
    await cluster.write(b"x")
    await cluster.settle()
    cluster.check()
    with pytest.raises(StorageError, match="already"):
        await nodes[0].bootstrap(configuration)


@with_raft_group(seed=8)
async def test_a_removed_member_stops_disturbing(cluster, world):
    removed = cluster.nodes.pop("n3")
    cluster.ledgers.pop("n3")
    await cluster.change(ChangeKind.REMOVE, removed.node_id)
    term = cluster.leader().term
    await asyncio.sleep(20.0)
    assert (cluster.leader().term, removed.is_leader) == (term, False)
    await cluster.write(b"x")
    await cluster.settle()
    cluster.check()


@with_raft_group(seed=9)
async def test_a_leader_that_removes_itself_steps_down(cluster, world):
    old = cluster.leader()
    await cluster.change(ChangeKind.REMOVE, old.node_id)
    new = await cluster.led(without=["n1"])
    assert new is not old
    await asyncio.sleep(1.0)
    assert old.role == "follower"
    assert len(new.configuration.voters) == 2


async def random_faults(cluster, world):
    """Writers all the time; crashes, partitions and returns as chance wills."""
    names = list(cluster.nodes)
    rng = world.rng
    done = False

    async def write(writer):
        number = 0
        while not done:
            number += 1
            await cluster.write(b"%d.%d" % (writer, number))
            await asyncio.sleep(rng.uniform(0.0, 0.05))

    async def read():
        while not done:
            await cluster.read(rng)
            await asyncio.sleep(rng.uniform(0.0, 0.1))

    writers = [asyncio.ensure_future(write(writer)) for writer in range(3)]
    writers += [asyncio.ensure_future(read()) for _ in range(2)]
    watch = asyncio.ensure_future(cluster.watch_reads())
    for _ in range(8):
        name = rng.choice(names)
        if rng.random() < 0.5:
            world.crash(name)
            del cluster.nodes[name]
            await asyncio.sleep(rng.uniform(0.1, 3.0))
            await cluster.start(name)
        else:
            if rng.random() < 0.5:
                world.partition([name])
            else:
                world.cut(name, rng.choice([other for other in names if other != name]))
            await asyncio.sleep(rng.uniform(0.1, 5.0))
            world.heal()
        if watch.done():
            watch.result()
    done = True
    watch.cancel()
    await asyncio.wait_for(asyncio.gather(*writers), 60.0)
    await cluster.settle()
    cluster.check()
    assert len(cluster.acknowledged) > 20


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2) if SOAK else [1])
def test_nothing_acknowledged_is_lost_under_random_faults(seed):
    members = 3 + 2 * (seed % 2)
    run_group(
        random_faults,
        seed=seed,
        members=members,
        drift=0.04,
        snapshot_threshold=40,
        trailing_logs=10,
    )


@with_raft_group(seed=13)
async def test_a_member_whose_disk_fails_ends_and_the_others_go_on(cluster, world):
    old = cluster.nodes.pop("n1")
    cluster.ledgers.pop("n1")
    world.host("n1").disk.failure = OSError(5, "input/output error")
    outcome = await asyncio.gather(old.propose(b"x"), return_exceptions=True)
    assert isinstance(outcome[0], OutcomeUnknown)
    assert isinstance(await old.failed, StorageError)
    await cluster.write(b"y")
    await cluster.settle()
    cluster.check()
    await old.close()


@with_raft_group(seed=14)
async def test_a_slow_disk_delays_writes_but_not_heartbeats(cluster, world):
    leader = cluster.leader()
    world.host("n1").disk.delay = (3.0, 3.0)
    world.host("n2").disk.delay = (3.0, 3.0)
    began = world.now
    await cluster.write(b"x")
    assert world.now - began > 2.9
    assert cluster.leader() is leader


@pytest.mark.slow
def test_a_seed_determines_the_run():
    assert run_group(random_faults, seed=11) == run_group(random_faults, seed=11)
