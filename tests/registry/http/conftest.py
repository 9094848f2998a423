"""An agent without sockets, and a connection to it."""

import pytest
from support.memory_server import MemoryAgent


@pytest.fixture
async def agent():
    async with MemoryAgent() as agent:
        yield agent


@pytest.fixture
async def client(agent):
    client = await agent.connect()
    yield client
    await client.close()
