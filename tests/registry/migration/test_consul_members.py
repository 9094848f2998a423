"""The members of a Consul whose servers do not agree."""

from types import SimpleNamespace

from support.fake_consul import LEFT, FakeConsul
from support.scenarios import in_world

from lictor.registry.migration.catalog import members
from lictor.registry.model.migration.record import ConsulAccess


def test_a_member_is_pruned_from_servers_that_ignore_the_gossip(monkeypatch):
    @in_world()
    async def scenario(world):
        runtime = world.host("lictor").runtime
        servers = {f"http://{name}:8500": FakeConsul(runtime, name=name) for name in "abc"}
        for server in servers.values():
            server.members["host"] = LEFT
        monkeypatch.setattr(members, "ConsulClient", lambda _, to: servers[to.addresses[0]].client)
        migration = SimpleNamespace(consul=ConsulAccess(addresses=tuple(servers)))
        pool = members.ConsulMembers(SimpleNamespace(runtime=runtime, migration=migration))
        assert await pool.prune("host")
        assert [server.name for server in servers.values() if "host" in server.members] == []
        await runtime.clock.sleep(5)

    scenario()
