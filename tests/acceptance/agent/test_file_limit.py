"""A server under a limit of open files that is lowered while it runs."""

import http.client
import resource
import socket
from contextlib import ExitStack, suppress

import pytest
from support import processes
from support.polling import SECONDS, wait_for
from support.process_cluster import put

pytestmark = [
    pytest.mark.slow,
    pytest.mark.needs_linux,
]

BLOCKING_QUERY = b"GET /v1/kv/never?index=99999&wait=1m HTTP/1.1\r\nHost: x\r\n\r\n"


@pytest.fixture
def server(tmp_path):
    agent = processes.lictor(tmp_path, name="s")
    agent.arguments = ["-hcl=raft_snapshot_threshold = 50"]
    agent.start()
    yield agent
    agent.kill()


def limit(server, soft):
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.prlimit(server.process.pid, resource.RLIMIT_NOFILE, (soft, hard))


def writer(server, stack):
    """A function that writes keys over one connection, which is open already."""
    connection = http.client.HTTPConnection(server.address, timeout=SECONDS)
    stack.callback(connection.close)

    def write(count):
        for number in range(count):
            connection.request("PUT", f"/v1/kv/{number}", "1")
            assert connection.getresponse().read() == b"true"

    write(1)
    return write


def hold(stack, port, request=b""):
    for _ in range(130):
        with suppress(ConnectionError):
            stack.enter_context(socket.create_connection(("127.0.0.1", port))).sendall(request)


def snapshots(server):
    return list((server.data_dir / "raft" / "snapshots").glob("*.snap"))


@pytest.mark.parametrize("is_lowered_first", [True, False])
def test_connections_leave_descriptors_for_snapshots(server, is_lowered_first):
    with ExitStack() as stack:
        write = writer(server, stack)
        limit(server, 100 if is_lowered_first else 1000)
        hold(stack, server.ports.http, BLOCKING_QUERY)
        for port in (server.ports.dns, server.ports.server, server.ports.serf_lan):
            hold(stack, port)
        limit(server, 100)
        write(150)
        wait_for("a snapshot", lambda: snapshots(server))
        assert not is_lowered_first or "snapshot not taken" not in server.log()
    wait_for("a new connection", lambda: put(server, "a", "1"))


def test_a_server_survives_without_any_free_descriptor(server):
    with ExitStack() as stack:
        write = writer(server, stack)
        limit(server, 8)
        for port in (server.ports.http, server.ports.dns, server.ports.server):
            hold(stack, port)
        write(150)
        wait_for("a failed snapshot", lambda: "snapshot not taken" in server.log())
    limit(server, 1000)
    wait_for("a snapshot", lambda: snapshots(server))
    assert put(server, "a", "1")
    for port in (server.ports.dns, server.ports.server):
        socket.create_connection(("127.0.0.1", port)).close()
