"""The invariant that no two voters of a simulated cluster have one ID."""

import asyncio
from contextlib import asynccontextmanager

from soak.invariants import hold

INTERVAL = 0.1
IN_CONTACT = 0.5
"""Seconds since a server was in step with a leader, or as the leader with a quorum."""


def check_voters(cluster):
    """No configuration has a node twice, and only one process of a Raft ID takes part."""
    active = {}
    for name, server in cluster.servers.items():
        raft, configuration = server.raft, server.raft.configuration
        nodes = list(filter(None, map(configuration.name, configuration.all_voters)))
        hold(len(nodes) == len(set(nodes)), "a node ID votes twice", name, configuration)
        if raft.last_contact() < IN_CONTACT:
            twin = active.setdefault(raft.node_id, name)
            hold(twin == name, "two servers with one ID take part", name, twin)


@asynccontextmanager
async def one_voter_for_each_id(cluster):
    """Check the voters throughout the block."""

    async def watch():
        while True:
            check_voters(cluster)
            await asyncio.sleep(INTERVAL)

    task = asyncio.create_task(watch())
    try:
        yield
    finally:
        if not task.cancel():
            task.result()
