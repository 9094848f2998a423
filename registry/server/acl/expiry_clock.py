"""Expires tokens by a server's own clock while it has no leader, and so log time stands still."""

from __future__ import annotations

import asyncio
from typing import Final

from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.model.acl import secret_digest
from lictor.registry.server.replica import Replica
from lictor.registry.state.table import Topic

INTERVAL: Final = 0.25
"""Seconds between two checks for a leader, while a token is due."""

MAX_SLEEP: Final = 60.0
"""Seconds within which a jump of the wall clock is noticed."""


async def run_expiry_clock(replica: Replica) -> None:
    """Keep ``State.leaderless_time`` current, until cancelled."""
    machine, clock = replica.machine, replica.clock
    changed, stopped_at = asyncio.Event(), 0

    def applied(topics: set[Topic]) -> None:
        if not topics or ("acl-tokens",) in topics:
            changed.set()

    machine.listen(applied)
    while True:
        changed.clear()
        state, now = machine.state, int(clock.wall() * NANOSECONDS)
        if replica.node.leader_id is None:
            _set_time(replica, now)
            stopped_at = state.time
        elif state.time > stopped_at:  # the leader's clock counts again
            _set_time(replica, 0)
        due = state.tokens.first_rank_from(state.time + 1)
        if due is None:
            await changed.wait()
        else:
            left = (due - now) / NANOSECONDS + 0.001 if due > now else INTERVAL
            await clock.wait(changed, until=clock.now() + min(left, MAX_SLEEP))


def _set_time(replica: Replica, time: int) -> None:
    """Also invalidates the answers of the tokens that expire between the two times."""
    state = replica.machine.state
    low, high = sorted((state.leaderless_time, time))
    state.leaderless_time, tokens = time, state.tokens
    due = tokens.ranking.irange((low + 1,), (high + 1,))
    digests = [secret_digest(tokens.rows[key].secret_id) for _, key in due]
    if digests:
        replica.machine.answers.touch({(tokens.name, "secret", each) for each in digests})
