"""An agent that listens on 0.0.0.0 answers at both addresses of localhost."""

import asyncio
import socket
from contextlib import asynccontextmanager

import msgspec

from lictor.daemon.assemble import start_agent
from lictor.registry.config import Listen
from lictor.runtime.system import system_runtime
from lictor.testing import dev_config

ANY = "0.0.0.0"


@asynccontextmanager
async def listening(host, port=0, **settings):
    config = dev_config(settings)
    listeners = msgspec.structs.replace(config.listeners, http=(Listen(host, port),))
    config = msgspec.structs.replace(config, listeners=listeners)
    agent = await start_agent(config, system_runtime())
    try:
        yield agent.http_addresses[0].port
    finally:
        await agent.close()


async def write(host, port):
    """The status of a write; ``None`` if the connection is refused."""
    try:
        reader, writer = await asyncio.open_connection(host, port)
    except ConnectionRefusedError:
        return None
    writer.write(b"PUT /v1/kv/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n")
    line = await reader.readline()
    writer.close()
    return int(line.split()[1])


async def test_the_wildcard_address_answers_at_both_until_the_agent_closes():
    async with listening(ANY) as port:
        assert [await write(host, port) for host in ("127.0.0.1", "::1")] == [200, 200]
    assert await write("::1", port) is None


async def test_another_address_gets_no_second_listener():
    async with listening("127.0.0.1") as port:
        assert await write("::1", port) is None


async def test_a_client_still_falls_back_to_the_address_that_may_write():
    async with listening(ANY, http_config={"allow_write_http_from": ["127.0.0.0/8"]}) as port:
        assert [await write(host, port) for host in ("127.0.0.1", "::1")] == [200, None]


async def test_the_agent_starts_if_the_second_address_cannot_be_bound():
    with socket.create_server(("::1", 0), family=socket.AF_INET6) as other:
        async with listening(ANY, other.getsockname()[1]) as port:
            assert await write("127.0.0.1", port) == 200
