"""The invariant that no two voters of a simulated cluster have one ID."""

import asyncio
from contextlib import asynccontextmanager

from soak.invariants import hold

INTERVAL = 0.1
IN_CONTACT = 0.5
"""Seconds since a server was in step with a leader, or as the leader with a quorum."""


def check_voters(cluster):
    """No configuration has a node twice, and no server listens to two addresses of one ID.

    Returns the pairs of servers with one ID that are both in contact.
    """
    active, twins = {}, set()
    for name, server in cluster.servers.items():
        raft, configuration = server.raft, server.raft.configuration
        nodes = list(filter(None, map(configuration.name, configuration.all_voters)))
        hold(len(nodes) == len(set(nodes)), "a node ID votes twice", name, configuration)
        for streams in raft._transport._established.values():
            addresses = {each.address for each in streams if each.established}
            hold(len(addresses) <= 1, "one ID is heard at two addresses", name, addresses)
        if raft.last_contact() < IN_CONTACT and active.setdefault(raft.node_id, name) != name:
            twins.add((active[raft.node_id], name))
    return twins


@asynccontextmanager
async def one_voter_for_each_id(cluster):
    """Check the voters throughout the block.

    When a link heals, a replaced server still gets the heartbeats that waited for it, and seems to
    be in contact once more. So the contact of two servers with one ID must outlast that.
    """

    async def watch():
        since = {}
        while True:
            now = cluster.world.now
            since = {twins: since.get(twins, now) for twins in check_voters(cluster)}
            lasting = [twins for twins, at in since.items() if now > at + IN_CONTACT + INTERVAL]
            hold(not lasting, "two servers with one ID take part", lasting)
            await asyncio.sleep(INTERVAL)

    task = asyncio.create_task(watch())
    try:
        yield
    finally:
        if not task.cancel():
            task.result()
