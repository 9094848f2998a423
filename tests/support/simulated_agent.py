"""One agent in a simulated world, and an HTTP and DNS client for it."""

from contextlib import asynccontextmanager

import msgspec

from lictor.cli.daemon.assemble import start_agent
from lictor.registry.config import Listen, load
from support.network_client import Exchange, resolve

HTTP = 8500
DNS = 8600


def nothing(path):
    raise FileNotFoundError(path)


def config_of(host, **more):
    loaded = load(
        flags={
            "server": True,
            "bootstrap": True,
            "data_dir": "/data",
            "bind_addr": host.address,
            "client_addr": host.address,
            **more,
        },
        read=nothing,
        names=nothing,
        hostname=host.name,
        rng=host.runtime.rng,
    ).config
    http = (Listen(host.address, HTTP),)
    listeners = msgspec.structs.replace(
        loaded.listeners, http=http, dns=(Listen(host.address, DNS),)
    )
    return msgspec.structs.replace(loaded, listeners=listeners)


async def started(host, *, settings=None, **more):
    config = config_of(host, **(settings or {}))
    return await host.spawn(
        start_agent(config, host.runtime, storage=lambda _: host.disk.storage(), **more)
    )


class Client:
    """A machine beside the agent that asks it."""

    def __init__(self, world, address):
        self.network = world.host("client").runtime.network
        self.address = address

    async def http(self, method, path, body=b"", headers=None):
        transport, exchange = await self.network.connect_stream(
            Exchange, self.address, HTTP, timeout=5.0
        )
        head = f"{method} {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n"
        head += "".join(f"{name}: {value}\r\n" for name, value in (headers or {}).items())
        transport.write(f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body)
        error = await exchange.closed
        if error is not None:
            raise error
        head, _, payload = exchange.received.partition(b"\r\n\r\n")
        assert head, "the connection ended without an answer"
        return int(head.split()[1]), payload

    async def dns(self, name, qtype="A"):
        return await resolve(self.network, (self.address, DNS), name, qtype)


@asynccontextmanager
async def living(world, **settings):
    host = world.host("a")
    agent = await started(host, settings=settings)
    yield host, agent, Client(world, host.address)
    await agent.close()
