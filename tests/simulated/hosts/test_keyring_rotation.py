"""``operator rotate gossip-key`` in a cluster that does not manage its hosts."""

from base64 import b64encode
from itertools import count

import pytest
from support.polling import eventually
from support.simulated_cluster import simulated
from support.simulated_rotation import RotateCommand

OLD = b64encode(b"o" * 32).decode()
KEYRING = "/v1/operator/keyring"
encrypted = simulated(1, encrypt=OLD, connect={"enabled": False})


@pytest.fixture
def rotate(monkeypatch, capfd):
    return RotateCommand(monkeypatch, capfd)


async def keys(cluster):
    return {key for pool in await cluster.call("s0", "GET", KEYRING) for key in pool["Keys"]}


async def add_client(cluster):
    await cluster.start_client("worker")
    await eventually(lambda: cluster.writes("worker"))


@encrypted
async def test_every_datacenter_gets_the_key_and_an_old_file_does_not_undo_it(cluster, rotate):
    await cluster.add_datacenter()
    await add_client(cluster)
    outcome = await rotate(cluster, "gossip-key")
    assert outcome.code == 0, outcome.text
    await cluster.restart("worker")
    await eventually(lambda: cluster.writes("worker", "k?dc=dc2"))
    (new,) = await keys(cluster)
    assert new != OLD
    assert new not in outcome.text
    await cluster.start_client("late")
    assert await cluster.status("late", "PUT", "/v1/agent/join/s0") == 500


@encrypted
async def test_it_can_be_interrupted_at_every_request_and_any_number_of_times(cluster, rotate):
    await add_client(cluster)
    for allowed in [*range(7), *[3] * 32]:
        sent = count()

        def before(_, sent=sent, allowed=allowed):
            return next(sent) < allowed

        assert (await rotate(cluster, "gossip-key", "-timeout=0s", before=before)).code == 1
        assert await cluster.writes("worker")
    earlier = await keys(cluster)
    assert (await rotate(cluster, "gossip-key")).code == 0
    (new,) = await keys(cluster)
    assert new not in earlier


@encrypted
async def test_a_member_that_fails_half_way_is_named_and_holds_back_the_retirement(cluster, rotate):
    await add_client(cluster)

    def crash_at_use(method):
        if method == "PUT" and "worker" in cluster.agents:
            cluster.crash("worker")
        return True

    outcome = await rotate(cluster, "gossip-key", before=crash_at_use)
    assert outcome.code == 1
    assert "worker" in outcome.text.partition("Error")[2]
    assert OLD in await keys(cluster)
    assert (await rotate(cluster, "gossip-key", "-force")).code == 0
    assert OLD not in await keys(cluster)


@simulated(1, connect={"enabled": False})
async def test_what_cannot_be_rotated_is_refused_at_once(cluster, rotate):
    for arguments, expected in [
        (["gossip-key"], "encrypt is not set"),
        (["agent-ca"], "host adopt"),
        (["gossip-key", OLD], "arguments"),
    ]:
        sent = count()
        outcome = await rotate(cluster, *arguments, before=lambda _, sent=sent: next(sent) < 2)
        assert outcome.code == 1
        assert expected in outcome.text
    assert await cluster.status("s0", "PUT", "/v1/lictor/rotation", {"Secret": "x"}) == 400
