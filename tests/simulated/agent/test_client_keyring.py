"""Keyring requests at a client agent."""

from base64 import b64encode

from support.polling import eventually
from support.simulated_acl import with_acls
from support.simulated_cluster import simulated

OLD, NEW = (b64encode(each * 32).decode() for each in (b"o", b"n"))
PATH = "/v1/operator/keyring"


@simulated(1, encrypt=OLD)
async def test_a_client_agent_rotates_the_key_of_every_pool(cluster):
    await cluster.add_datacenter()
    await cluster.start_client()
    await eventually(lambda: cluster.writes("c"))
    for method, key in (("POST", NEW), ("PUT", NEW), ("DELETE", OLD)):
        await cluster.call("c", method, PATH, {"Key": key})
    pools = await cluster.call("c", "GET", PATH)
    assert [(each["WAN"], each["Datacenter"], each["Keys"]) for each in pools] == [
        (True, "dc1", {NEW: 2}),
        (False, "dc1", {NEW: 2}),
        (False, "dc2", {NEW: 1}),
    ]
    assert await cluster.call("c", "GET", f"{PATH}?local-only=true") == [pools[1]]


@with_acls(1, encrypt=OLD)
async def test_the_callers_token_needs_the_keyring_permission(cluster):
    reader = await cluster.create_token('keyring = "read"')
    for agent in ("c", "s0"):
        assert await cluster.status(agent, "GET", PATH) == 403
        assert await cluster.status(agent, "POST", PATH, {"Key": NEW}, token=reader) == 403
        pools = await cluster.call(agent, "GET", PATH, token=reader)
        assert {key for each in pools for key in each["Keys"]} == {OLD}
