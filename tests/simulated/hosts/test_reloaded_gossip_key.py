"""A changed ``encrypt`` at a reload neither splits the cluster nor brings back a removed key."""

import json
from base64 import b64encode

import pytest
from structlog.testing import capture_logs
from support.polling import eventually
from support.simulated_cluster import simulated

from lictor.registry.membership import key_reload

OLD, NEW = (b64encode(letter * 32).decode() for letter in (b"o", b"n"))
KEYRING = "/v1/operator/keyring"


async def start(cluster, **settings):
    """A server and a client, whose reloads read ``cluster.settings`` again."""
    cluster.settings |= {"encrypt": OLD, **settings}
    cluster.expect(1)
    await cluster.start("s0", hooks={"read_config": lambda: cluster.config("s0")})
    client = {"server": False, "bootstrap_expect": None}
    await cluster.start("c", hooks={"read_config": lambda: cluster.config("c", **client)}, **client)
    await eventually(lambda: cluster.writes("c"))


async def reload(cluster, name, key):
    """The warnings about the key."""
    cluster.settings["encrypt"] = key
    with capture_logs() as logs:
        response = await cluster.response(name, "PUT", "/v1/agent/reload")
    assert key not in str(logs)
    assert response.status == 200
    return json.loads(response.headers.get("x-lictor-warnings", "[]"))


async def keys(cluster):
    """How many members of the WAN and of the LAN have each key."""
    return [pool["Keys"] for pool in await cluster.call("s0", "GET", KEYRING)]


@simulated()
async def test_a_new_key_is_installed_and_a_removed_one_is_not(cluster):
    await start(cluster)
    assert await reload(cluster, "s0", NEW) == [key_reload.ACCEPTED.warning]
    assert await keys(cluster) == [{OLD: 1, NEW: 1}, {OLD: 2, NEW: 1}]
    await reload(cluster, "c", NEW)
    await cluster.restart("c")  # it now encrypts with the new key, and the server with the old
    await eventually(lambda: cluster.writes("c"))
    await cluster.call("s0", "PUT", KEYRING, {"Key": NEW})
    await cluster.call("s0", "DELETE", KEYRING, {"Key": OLD})
    for _ in range(2):
        assert await reload(cluster, "s0", OLD) == [key_reload.REMOVED.warning]
    assert await keys(cluster) == [{NEW: 1}, {NEW: 2}]
    assert await reload(cluster, "s0", NEW) == []


@simulated()
async def test_an_agent_without_a_record_of_its_keys_installs_none(cluster):
    await start(cluster, disable_keyring_file=True)
    assert await reload(cluster, "s0", NEW) == [key_reload.NO_HISTORY.warning]
    assert await keys(cluster) == [{OLD: 1}, {OLD: 2}]


@pytest.mark.parametrize(("key", "is_installed"), [(b"primary", True), (b"other", False)])
def test_a_managed_host_keeps_the_keys_of_the_servers(key, is_installed):
    outcome = key_reload.decide(key, [b"primary"], is_issued=True, was_held=False)
    assert (outcome.is_installed, bool(outcome.warning)) == (is_installed, not is_installed)
