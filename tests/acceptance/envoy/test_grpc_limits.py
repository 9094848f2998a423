"""A real agent keeps serving while its gRPC port is crowded with connections or streams."""

import asyncio
import json
import resource
import socket
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import grpc
import pytest
from support import processes
from support.polling import eventually, wait_for
from support.processes import MESH
from support.xds_client import DeltaClient

from lictor.connect.xds.resource import LISTENER

pytestmark = pytest.mark.acceptance

ROOT = {"X-Consul-Token": "root"}
ACLS = 'acl { enabled = true, default_policy = "deny", tokens { initial_management = "root" } }'
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0"


@pytest.fixture
def served(tmp_path):
    port = processes.free_port()
    more = [f"-grpc-port={port}", f"-hcl={ACLS}", MESH]
    agent = processes.lictor(tmp_path, arguments=more)
    agent.launch()

    def is_ready():
        with suppress(OSError):
            roots = agent.request("GET", "/v1/connect/ca/roots", None, ROOT)
            return roots.status == 200 and roots.json()["Roots"]
        return False

    wait_for("a root", is_ready)
    yield agent, port
    agent.kill()
    assert "Traceback" not in agent.log(lines=1000)


@pytest.mark.parametrize(
    ("sent", "addresses"), [(b"", 1), (b"", 5), (PREFACE, 5)], ids=["silent", "many", "preface"]
)
def test_connections_leave_descriptors_for_storage(served, sent, addresses):
    agent, port = served
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.prlimit(agent.process.pid, resource.RLIMIT_NOFILE, (256, hard))
    with ExitStack() as stack:
        for number in range(300):
            source = (f"127.0.0.{1 + number % addresses}", 0)
            with suppress(ConnectionError):
                connection = socket.create_connection(("127.0.0.1", port), 10, source)
                stack.enter_context(connection).sendall(sent)
        time.sleep(1)
        held = Path(f"/proc/{agent.process.pid}/fd")  # clients may hold those below 172
        wait_for("free descriptors", lambda: len(list(held.iterdir())) < 180, seconds=5)
        if addresses == 1:
            assert agent.request("PUT", "/v1/kv/a", "1", ROOT).status == 200

    def write():
        with suppress(ConnectionError):  # until the agent has closed its ends
            return agent.request("PUT", "/v1/kv/a", "1", ROOT).status
        return None

    assert wait_for("a response", write) == 200


@pytest.mark.parametrize(
    "readable", [pytest.param('service "one"', marks=pytest.mark.release), 'service_prefix ""']
)
async def test_the_streams_of_one_token_do_not_delay_other_requests(served, readable):
    agent, port = served

    def put(path, body):
        return agent.request("PUT", path, json.dumps(body), ROOT).json()

    put("/v1/acl/policy", {"Name": "p", "Rules": f'{readable} {{ policy = "read" }}'})
    token = put("/v1/acl/token", {"Policies": [{"Name": "p"}]})["SecretID"]

    def longest_wait():
        """The agent's CPU seconds during the slowest request, and during all of them."""
        longest, began = 0.0, agent.cpu_time()
        for _ in range(400):
            before = agent.cpu_time()
            assert agent.request("GET", "/v1/status/leader").status == 200
            longest = max(longest, agent.cpu_time() - before)
            time.sleep(0.02)
        return longest, agent.cpu_time() - began

    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        warm = DeltaClient(channel, "app", token, lictor_proxyless="1")
        await warm.fetch(LISTENER, "one")
        waiting = asyncio.ensure_future(asyncio.to_thread(longest_wait))
        clients = [DeltaClient(channel, "app", token, lictor_proxyless="1") for _ in range(60)]
        for at, client in enumerate(clients):
            names = [f"s-{at}-{number}" for number in range(256)]
            await client.send(LISTENER, resource_names_subscribe=names)
        longest, total = await waiting
        assert longest < total / 10
        await eventually(lambda: sum(client.call.done() for client in clients) >= 60 - 31)
        assert sum(client.call.done() for client in clients) == 60 - 31
