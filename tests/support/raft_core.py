"""Raft cores that a test drives by hand."""

from random import Random

from lictor.raft.config import CoreConfig
from lictor.raft.core.election import Role
from lictor.raft.core.log import Log
from lictor.raft.core.raft import Core
from lictor.raft.membership import Configuration
from lictor.raft.messages import EntryKind, HardState, RequestVoteReply

THREE = Configuration(voters=(1, 2, 3))


def make_core(me=1, *, log=None, hard=None, configuration=THREE, **config):
    settings = {"pre_vote": False, "check_quorum": False, "boot_ticks": 0, **config}
    return Core(
        CoreConfig(node_id=me, election_ticks=10, heartbeat_ticks=2, **settings),
        log=log or Log(),
        hard=hard or HardState(),
        configuration=configuration,
        rng=Random(me),
    )


def turn(core):
    """Do what there is to do; the messages that left."""
    sent = []
    while (ready := core.ready()) is not None:
        sent += ready.messages + ready.after_persist
        for entry in ready.committed:
            if entry.kind == EntryKind.CHANGE:
                core.apply_change(entry)
        core.advance(ready)
    return sent


def elect(core):
    core.campaign()
    turn(core)
    for voter in core.configuration.all_voters:
        if voter != core.id:
            core.step(RequestVoteReply(voter, core.id, core.term))
    sent = turn(core)
    assert core.role is Role.LEADER
    return sent


def pick(messages, kind, to=None):
    return [each for each in messages if isinstance(each, kind) and to in (None, each.to)]
