"""Tests of a program against a real cluster that fails: ``pytest examples/test_failover.py``."""

import pytest

from lictor.client import Client, OutcomeUnknown, Unreachable
from lictor.testing import TestCluster


def test_a_lock_and_a_watch_outlast_the_leader(lictor_cluster: TestCluster) -> None:
    """A client of a follower notices nothing but a pause."""
    old = lictor_cluster.leader
    follower = next(server for server in lictor_cluster.servers if server is not old)
    with Client(follower.address) as c, c.lock("job") as held, c.kv.watch("state") as states:
        assert next(states) is None
        lictor_cluster.kill(old)
        assert lictor_cluster.leader is not old
        c.kv.put("state", "failed over")
        state = next(states)
        assert state is not None
        assert state.value == b"failed over"
        assert not held.lost.is_set()


def test_a_failed_write_says_whether_it_may_have_been_applied(lictor_cluster: TestCluster) -> None:
    """A frozen server takes the request, and a dead one does not."""
    server = lictor_cluster.servers[0]
    with Client(server.address, timeout=0.2) as c:
        lictor_cluster.freeze(server)
        with pytest.raises(OutcomeUnknown):
            c.kv.put("state", "maybe")
        lictor_cluster.kill(server)
        with pytest.raises(Unreachable):
            c.kv.put("state", "no")
