"""Recovery of a member from storage, and forced reconfiguration after a loss of quorum."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import dropwhile
from random import Random

from msgspec.structs import replace

from lictor.raft.config import RaftConfig
from lictor.raft.core.log import Log
from lictor.raft.core.raft import Core
from lictor.raft.core.watermark import changed
from lictor.raft.errors import CorruptStorage, StorageError
from lictor.raft.machine import StateMachine
from lictor.raft.membership import Configuration, decode_change_set, identified
from lictor.raft.messages import Entry, EntryKind, HardState, SnapshotHeader, make_entry
from lictor.raft.storage.interfaces import Recovered, Storage
from lictor.raft.storage.thread import StorageThread


async def recover(
    config: RaftConfig, storage: Storage, thread: StorageThread, rng: Random
) -> Recovered:
    """Open the storage; bootstrap a single-voter cluster if it is new and ``config`` says so.

    Raises:
        StorageError: the stored state cannot be used.
    """
    new_id = rng.getrandbits(63) or 1
    recovered = await thread.run(lambda: storage.open(new_node_id=new_id))
    if not config.bootstrap or not recovered.is_new:
        return recovered
    me = recovered.node_id
    configuration = Configuration(
        cluster_id=rng.getrandbits(63) or 1,
        voters=(me,),
        addresses=((me, config.address),) if config.address else (),
        names=((me, config.name),) if config.name else (),
    )
    header = await thread.run(lambda: storage.bootstrap(configuration))
    return bootstrapped(me, header)


async def load_snapshot(
    storage: Storage,
    thread: StorageThread,
    machine: StateMachine,
    header: SnapshotHeader,
    through: Callable[[Iterable[bytes]], Iterable[bytes]] = iter,
) -> None:
    """Replace the state of ``machine`` by a stored snapshot, whose chunks pass ``through``.

    Raises:
        StorageError: it cannot be read.
    """
    if not header.size:
        return
    try:
        swap = await thread.aside(lambda: machine.rebuild(through(storage.read_snapshot(header))))
    except ValueError as error:
        raise CorruptStorage(f"snapshot at {header.index}: {error}") from error
    swap()


def bootstrapped(node_id: int, header: SnapshotHeader) -> Recovered:
    """The state of a member that has just bootstrapped its cluster with ``header``."""
    return Recovered(node_id, HardState(header.term, 0, header.index), header, [])


def core_of(config: RaftConfig, recovered: Recovered, rng: Random) -> Core:
    """Build the Raft core from the ``recovered`` state."""
    snapshot = recovered.snapshot
    return Core(
        config.core(recovered.node_id),
        log=_log_of(recovered),
        hard=recovered.hard,
        configuration=snapshot.configuration if snapshot is not None else Configuration(),
        rng=rng,
        latest_snapshot=snapshot,
        lost=recovered.lost,
    )


def _log_of(recovered: Recovered) -> Log:
    snapshot = recovered.snapshot
    entries = recovered.entries
    index, term = (snapshot.index, snapshot.term) if snapshot is not None else (0, 0)
    terms = recovered.compacted_terms
    if entries and entries[0].index <= index:
        # the term before the first trailing entry is no longer stored: begin after that entry
        first = entries[0]
        return Log(
            base_index=first.index,
            base_term=first.term,
            entries=entries[1:],
            applied=index,
            compacted_terms=terms,
        )
    return Log(base_index=index, base_term=term, entries=entries, compacted_terms=terms)


async def reconfigure(
    storage: Storage,
    thread: StorageThread,
    rng: Random,
    machine: StateMachine,
    decide: Callable[[int, Configuration], Configuration],
) -> Configuration:
    """Force a configuration on a stopped member, after a majority was lost permanently.

    The configuration is written with a snapshot at the last index known to be committed. The log
    stays, except its membership changes; the next leader commits the rest as usual. ``decide``
    receives this member's id, and the last configuration in the log with the addresses and names of
    all earlier ones. Its result must be forced on every remaining member. It gets a cluster ID of
    its own, so that the members which were left out are another cluster if they return.

    A damaged storage continues with what is intact. A sole voter gives up the rest; any other
    member is recovering until a leader has repaired it.

    Raises:
        StorageError: there is nothing to recover, or the disk failed. Nothing was changed.
    """
    new_id = rng.getrandbits(63) or 1
    recovered = await thread.run(lambda: storage.open(new_node_id=new_id, accept_loss=True))
    try:
        if recovered.snapshot is None and not recovered.entries:
            raise StorageError("there is no Raft state to recover the cluster from")
        snapshot = recovered.snapshot
        log = _log_of(recovered)
        forced = identified(decide(recovered.node_id, last_configuration(recovered)))
        if len(forced.members) == 1:  # none has to agree, and it may be recovered more than once
            forced = replace(forced, cluster_id=rng.getrandbits(63) or 1)
        if snapshot is not None:
            await load_snapshot(storage, thread, machine, snapshot)
        index = max(log.applied, min(recovered.hard.commit, log.last_index))
        term = log.term(index)
        assert term is not None
        for entry in recovered.entries:
            if entry.kind == EntryKind.COMMAND and log.applied < entry.index <= index:
                machine.apply([(entry.index, entry.data)])
        encoder = machine.snapshot()
        header = await thread.run(lambda: storage.write_snapshot(index, term, forced, encoder))
        await thread.run(lambda: storage.keep_snapshot(header, compact_to=0))
        # also the changes before the snapshot, which a leader sends to a follower that lags
        rest = dropwhile(lambda entry: entry.kind != EntryKind.CHANGE, recovered.entries)
        rewritten = [_without_change(entry) for entry in rest]
        await thread.run(lambda: storage.save(None, rewritten))
        if forced.is_alone(recovered.node_id):
            await thread.run(lambda: storage.set_recovering(recovering=False))
    finally:
        await thread.run(storage.close)
    return forced


def last_configuration(recovered: Recovered) -> Configuration:
    """The last configuration of the log, with every address and name that the log has.

    A log that was spliced with another cluster's has invalid changes, or removes its own members.
    """
    snapshot = recovered.snapshot
    last = snapshot.configuration if snapshot is not None else Configuration()
    addresses, names = dict(last.addresses), dict(last.names)
    for entry in recovered.entries:
        if entry.kind != EntryKind.CHANGE:
            continue
        if snapshot is None or entry.index > snapshot.index:
            last = changed(last, entry)
        for change in decode_change_set(entry.data).changes:
            for known, value in ((addresses, change.address), (names, change.name)):
                if value:
                    known.pop(change.member, None)
                    known[change.member] = value
    # those of the last configuration come last: an address or a name may have had two members
    former = [
        [each for each in known.items() if each[0] not in last.members]
        for known in (addresses, names)
    ]
    return replace(last, addresses=(*former[0], *last.addresses), names=(*former[1], *last.names))


def _without_change(entry: Entry) -> Entry:
    """``entry``, emptied if it would change the forced configuration."""
    if entry.kind != EntryKind.CHANGE:
        return entry
    return make_entry(entry.index, entry.term, EntryKind.EMPTY, b"")
