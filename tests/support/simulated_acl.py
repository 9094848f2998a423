"""A simulated cluster with ACLs, and the policies and tokens that it starts with."""

from __future__ import annotations

from lictor.raft.simulation.world import World
from lictor.registry.model.acl import ACLPolicy, ACLToken, Link
from lictor.registry.model.commands import SetPolicy, SetToken
from support.operated_cluster import Operated
from support.polling import eventually

READER = "aaaaaaaa-0000-0000-0000-00000000000a"
WRITER = "aaaaaaaa-0000-0000-0000-00000000000b"
AGENT = "aaaaaaaa-0000-0000-0000-00000000000c"
RECOVERY = "aaaaaaaa-0000-0000-0000-00000000000d"
SERVERS = {
    "acl.enabled": True,
    "acl.default_policy": "deny",
    "acl.tokens.agent": AGENT,
    "acl.tokens.agent_recovery": RECOVERY,
}
RULES = {
    READER: 'key_prefix "a/" { policy = "read" } service_prefix "" { policy = "read" } '
    'node_prefix "" { policy = "read" } agent_prefix "" { policy = "read" }',
    WRITER: 'key_prefix "" { policy = "write" } service_prefix "" { policy = "write" }'
    'node_prefix "" { policy = "read" }',
    AGENT: 'node_prefix "" { policy = "write" } service_prefix "" { policy = "read" }',
}


def policy(secret, rules):
    return SetPolicy(
        ACLPolicy(
            id=secret, name=f"p{secret[-1]}", description="", rules=rules,
            create_index=0, modify_index=0,
        )
    )  # fmt: skip


def token(secret, *policies):
    return SetToken(
        ACLToken(
            accessor_id=accessor(secret),
            secret_id=secret,
            description="",
            policies=tuple(Link(id=each) for each in policies),
            local=False,
            create_index=0,
            modify_index=0,
        )
    )


def accessor(secret):
    return secret[:-3] + "1" + secret[-2:]


class Guarded(Operated):
    """Servers with ACLs, and a client agent ``c``."""

    async def form(self):
        for name in self.names:
            self.world.host(name)
        for name in reversed(self.names):
            await self.start(name)
        await self.leader()
        for secret, rules in RULES.items():
            await self.change(policy(secret, rules))
            await self.change(token(secret, secret))
        await self.start("c", server=None, bootstrap_expect=None)

        async def found():
            return (await self.request_as(READER, "c", "GET", "/v1/status/leader"))[1] != b'""'

        await eventually(found)

    async def change(self, command):
        return await self.agents[await self.leader()].server.write(command)

    async def request_as(self, secret, name, method, path, body=b""):
        mark = "&" if "?" in path else "?"
        return await self.ask(name, method, f"{path}{mark}token={secret}", body)


def play(story, *, size=3, seed=1, **flags):
    async def whole(world):
        cluster = Guarded(world, size, **{**SERVERS, **flags})
        await cluster.form()
        await story(cluster, world)
        await cluster.close()

    with World(seed=seed) as world:
        world.run(whole(world))
