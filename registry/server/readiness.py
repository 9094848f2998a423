"""Decides whether a server is ready, for ``/v1/lictor/ready``. Pure.

When all servers are ready, one server may be stopped.
"""

from __future__ import annotations

from typing import Final

import msgspec

from lictor.raft.membership import Configuration

MAX_LAG: Final = 2.0
"""A server that lags behind the leader by more than this many seconds is not ready."""
AWAITS_REMOVAL: Final = "the dead server that it replaces is still a voter"
IS_COPY: Final = (
    "a server with its node ID has answered at another address; stop the one that is the copy; "
    "if the other server is gone for good, restart this one, or wait for five minutes"
)
NO_WRITES: Final = "the cluster accepts no writes: a majority of the servers cannot store them"
AWAITS_VOTERS: Final = (
    "it knows no leader, and a server's new address counts only once the others have agreed to it; "
    "start all servers, or restore the network; if a server is down for good, list all voters "
    "with their present addresses in raft/peers.json"
)


class ServerState(msgspec.Struct, frozen=True, kw_only=True):
    """The facts from Raft and gossip that decide whether a server is ready."""

    raft_id: int
    address: str
    configuration: Configuration
    has_leader: bool
    last_contact: float
    has_storage_fault: bool
    is_read_replica: bool
    is_reached: bool
    awaits_removal: bool
    is_shut_out: bool = False
    leader_refuses_writes: bool = False
    has_moved_voter: bool = False
    """Whether a voter's new address is not yet committed. Used only while there is no leader."""


def server_unready(state: ServerState) -> str:
    """Why a server is not ready; empty if it is."""
    configuration = state.configuration
    place = configuration.members if state.is_read_replica else configuration.all_voters
    is_alone = configuration.all_voters == (state.raft_id,)
    is_recorded = configuration.address(state.raft_id) == state.address
    reasons = {
        IS_COPY: state.is_shut_out,
        AWAITS_VOTERS: state.has_moved_voter and not state.has_leader,
        "it knows no leader": not state.has_leader,
        "its storage is full or damaged": state.has_storage_fault,
        NO_WRITES: state.leader_refuses_writes,
        "it has not caught up with the leader": state.last_contact > MAX_LAG,
        "it has no vote yet": state.raft_id not in place,
        "the servers do not know its present address yet": not is_recorded,
        "the other servers do not reach it by gossip": not (state.is_reached or is_alone),
        AWAITS_REMOVAL: state.awaits_removal and not state.is_read_replica,
    }
    return next((reason for reason, holds in reasons.items() if holds), "")
