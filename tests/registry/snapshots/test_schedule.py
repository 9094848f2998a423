"""Scheduled snapshots: timing, retention and failures."""

import asyncio
import io
from pathlib import Path

import pytest
from support.scenarios import run_by

from lictor.raft.simulation.world import World
from lictor.registry.errors import NoLeader
from lictor.registry.snapshots.archive import Peer, verify
from lictor.registry.snapshots.save import Cluster, Export
from lictor.registry.snapshots.schedule import Schedule, SnapshotScheduler, file_name, made_at
from lictor.registry.state.snapshots import StateCopy
from lictor.registry.state.store import State
from lictor.runtime.system import SystemDisk

HOURLY = Schedule(directory=Path("/backups"), interval=3600.0, retain=3)


class Server:
    """The parts of a server that the scheduler uses."""

    def __init__(self, host):
        self.host = host
        self.state = State()
        self.leads = True
        self.failure = None
        self.cluster = Cluster(1, (), "dc1", "a")

    async def export(self):
        if self.failure is not None:
            raise self.failure
        export = Export(
            StateCopy(self.state),
            self.cluster,
            self.host.runtime,
            directory=None,
            known_leader=True,
            last_contact=0.0,
        )
        await export.prepare()
        return export

    def scheduler(self, schedule=HOURLY):
        return SnapshotScheduler(
            schedule,
            self.host.runtime,
            export=self.export,
            cluster=lambda: self.cluster,
            leads=lambda: self.leads,
            state=lambda: self.state,
        )

    def files(self):
        return self.host.disk.names(HOURLY.directory)


def story(scenario):
    async def with_server(world):
        server = Server(world.host("a"))
        running = asyncio.ensure_future(server.scheduler().run())
        await scenario(server)
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)

    with World(seed=1) as world:
        world.run(with_server(world), limit=1e6)


@run_by(story)
async def test_snapshots_are_saved_at_once_then_hourly_and_pruned(server):
    await asyncio.sleep(10.0)
    first = server.files()
    assert len(first) == 1
    await asyncio.sleep(2 * 3600.0)
    assert (len(server.files()), server.files()[0]) == (3, first[0])
    await asyncio.sleep(3600.0)
    assert len(server.files()) == 3
    assert first[0] not in server.files()
    content = server.host.disk.read(HOURLY.directory / server.files()[-1])
    assert verify(io.BytesIO(content)).version == 1


def saved_indexes(server):
    files = (server.host.disk.read(HOURLY.directory / name) for name in server.files())
    return [verify(io.BytesIO(each)).index for each in files]


@run_by(story)
async def test_changes_of_hosts_are_saved_at_once_and_displace_no_hourly_file(server):
    state = server.state
    await asyncio.sleep(100.0)
    for index in range(1, 16):
        state.index = (state.hosts, state.host_trust, state.ca_roots)[index % 3].index = index
        await asyncio.sleep(10.0)
        assert saved_indexes(server)[-1] == index
        await asyncio.sleep(590.0)
    assert saved_indexes(server) == [0, 6, 12, 15]


@run_by(story)
async def test_a_restore_is_saved_at_once_and_deletes_no_file(server):
    await asyncio.sleep(100.0)
    for index in range(1, 5):
        server.state.replace(State(), index=index)
        await asyncio.sleep(15.0)
    assert saved_indexes(server) == [0, 1, 2, 3, 4]


@run_by(story)
async def test_only_the_leader_saves_snapshots(server):
    server.leads = False
    await asyncio.sleep(7200.0)
    assert server.files() == []
    server.leads = True
    await asyncio.sleep(10.0)
    assert len(server.files()) == 1


@run_by(story)
async def test_snapshots_from_before_a_restart_count(server):
    await asyncio.sleep(1800.0)
    again = asyncio.ensure_future(server.scheduler().run())
    await asyncio.sleep(600.0)
    assert len(server.files()) == 1
    again.cancel()


@run_by(story)
async def test_files_of_others_are_left_alone(server):
    server.host.disk.write_atomic(HOURLY.directory / "consul-mine.snap", b"x")
    server.host.disk.write_atomic(HOURLY.directory / "other-1.snap", b"x")
    await asyncio.sleep(5 * 3600.0)
    assert {"consul-mine.snap", "other-1.snap"} < set(server.files())
    assert len(server.files()) == 5


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (Cluster(1, (), "dc1", "a"), Cluster(1, (), "dc1", "b")),
        (Cluster(1, (Peer(0, "1", ""),)), Cluster(1, (Peer(0, "1", ""),), "dc1", "b")),
        (Cluster(1, (Peer(0, "1", ""),)), Cluster(1, (Peer(0, "2", ""),))),
    ],
)
@run_by(story)
async def test_only_the_files_of_this_cluster_are_pruned(server, *, before, after):
    server.cluster = before
    server.host.disk.write_atomic(HOURLY.directory / "consul-1.snap", b"unreadable")
    await asyncio.sleep(5.5 * 3600.0)
    kept = set(server.files())
    server.cluster = after
    await asyncio.sleep(5 * 3600.0)
    assert kept < set(server.files())
    assert (len(kept), len(server.files())) == (4, 7)


@pytest.mark.parametrize("failure", [NoLeader("No cluster leader"), OSError(28, "no space")])
@run_by(story)
async def test_a_failure_is_tried_again_soon(server, *, failure):
    server.failure = failure
    await asyncio.sleep(30.0)
    assert server.files() == []
    server.failure = None
    await asyncio.sleep(60.0)
    assert len(server.files()) == 1


@run_by(story)
async def test_a_full_disk_leaves_no_part_of_a_file(server):
    await asyncio.sleep(10.0)
    before = server.files()
    server.host.disk.failure = OSError(28, "no space left on the disk")
    await asyncio.sleep(2 * 3600.0)
    assert server.files() == before
    server.host.disk.failure = None
    await asyncio.sleep(70.0)
    assert len(server.files()) == 2


@run_by(story)
async def test_a_clock_that_was_set_back_puts_the_next_off_by_one_interval_at_most(server):
    wall = server.host.runtime.clock.wall()
    ahead = {file_name(HOURLY, wall + 1e7 + each) for each in range(HOURLY.retain)}
    for name in ahead:
        server.host.disk.write_atomic(HOURLY.directory / name, b"x")
    await asyncio.sleep(4000.0)
    assert set(server.files()) - ahead  # and the new file is not the one pruned


@run_by(story)
async def test_an_unreadable_directory_is_retried(server):
    disk = server.host.disk
    names = disk.names

    def fail(directory):
        raise OSError(116, "Stale file handle")

    disk.names = fail
    await asyncio.sleep(30.0)
    disk.names = names
    await asyncio.sleep(60.0)
    assert len(server.files()) == 1


def test_file_names_encode_the_time_and_exclude_other_files():
    assert made_at(HOURLY, file_name(HOURLY, 1234.5)) == 1234.5
    for other in ("consul-.snap", "consul-1.snap.tmp", "consul-x.snap", "lictor-1.snap"):
        assert made_at(HOURLY, other) is None


def test_files_are_private_and_written_atomically(tmp_path):
    disk = SystemDisk()
    path = tmp_path / "new" / "x.snap"
    file = disk.replacing(path)
    file.write(b"half")
    file.abandon()
    assert list(path.parent.iterdir()) == []
    file = disk.replacing(path)
    file.write(b"whole")
    assert not path.exists()
    file.commit()
    assert (path.read_bytes(), path.stat().st_mode & 0o777) == (b"whole", 0o600)
    assert path.parent.stat().st_mode & 0o777 == 0o700
    with disk.scratch(tmp_path) as scratch:
        scratch.write(b"x")
        assert [entry.name for entry in tmp_path.iterdir()] == ["new"]
    disk.close()
