"""A server with ACLs and a client agent, for tests of what is newer than Consul 1.8."""

import asyncio
from functools import partial

from support.simulated_acl import ROOT, form_with_tokens, policy, token
from support.simulated_cluster import simulated

GUEST = "aaaaaaaa-0000-0000-0000-00000000000f"
NODES = 'node_prefix "" { policy = "read" } '
NODE = {"Node": "n", "Address": "10.1.1.1"}


def reading(*services):
    return " ".join(f'service "{name}" {{ policy = "read" }}' for name in services)


class User:
    """Asks the client agent, as one who may do everything unless a token is given."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.has_guest = False

    async def send(self, method, path, body=b"", *, token=ROOT, at="c"):
        return await self.cluster.request(at, method, f"/v1{path}", body, token=token)

    async def ask(self, method, path, body=b"", *, token=ROOT, at="c"):
        return await self.cluster.call(at, method, f"/v1{path}", body, token=token)

    async def get(self, path, **how):
        return await self.ask("GET", path, **how)

    async def put(self, path, body, **how):
        return await self.ask("PUT", path, body, **how)

    async def register(self, name, **more):
        await self.put(
            "/catalog/register", {**NODE, "Service": {"Service": name, "Port": 1, **more}}
        )

    async def proxy(self, name, *upstreams, **more):
        """Register a service and its proxy; an upstream is a name, or all but its port."""
        called = [
            {"DestinationName": each} if isinstance(each, str) else each for each in upstreams
        ]
        bound = [{**each, "LocalBindPort": port} for port, each in enumerate(called, start=1)]
        proxy = {"DestinationServiceName": name, "Upstreams": bound, **more}
        await self.register(name)
        await self.register(f"{name}-proxy", Kind="connect-proxy", Proxy=proxy)

    async def entry(self, kind, name, **more):
        await self.put("/config", {"Kind": kind, "Name": name, **more})

    async def guest(self, rules):
        """A token with a policy of ``rules``."""
        await self.cluster.apply(policy(GUEST, rules))
        if not self.has_guest:
            await self.cluster.apply(token(GUEST, GUEST))
            self.has_guest = True
        await asyncio.sleep(1.0)
        return GUEST

    async def woken(self, path, change):
        """The response of a blocking query that waits exactly until ``change`` is awaited."""
        await asyncio.sleep(5.0)
        await self.put("/kv/now", b"")
        index = (await self.get("/kv/now"))[0]["ModifyIndex"]
        await self.ask("DELETE", "/kv/now")
        waiting = asyncio.ensure_future(
            self.get(f"{path}{'&' if '?' in path else '?'}index={index}")
        )
        await asyncio.sleep(1.0)
        assert not waiting.done()
        await change
        return await asyncio.wait_for(waiting, 1.0)

    async def undone(self, change):
        """Save a snapshot, await ``change``, and restore it."""
        archive = await self.cluster.snapshot("s0", token=ROOT)
        await change
        await self.put("/snapshot", archive, at="s0")


async def form_for_user(cluster, servers, **settings):
    usual = {"acl.tokens.initial_management": ROOT, "connect.enabled": True}
    await form_with_tokens(cluster, servers, **usual | settings)
    return User(cluster)


as_user = partial(simulated, 1, form=form_for_user)
