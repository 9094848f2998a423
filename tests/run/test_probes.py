"""The checks of ``lictor run``, against real servers and commands."""

import asyncio
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from lictor.connect.proxycfg.snapshot import Address
from lictor.run.command_check import probe_command
from lictor.run.health import MAX_EXCERPT, PROBE_TIMEOUT, probe
from lictor.runtime.system import system_runtime

pytestmark = pytest.mark.needs_linux


@pytest.mark.parametrize("status", [200, 503])
async def test_a_failing_check_has_the_start_of_the_body_in_one_line(status):
    async def respond(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        body = b"no\ndisk\x1b\xff" + b"x" * 10_000
        writer.write(b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n%s" % (status, len(body), body))
        writer.close()

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        result = await probe(system_runtime(), Address(*server.sockets[0].getsockname()), "/")
    assert ("no disk" in result.output) is (status == 503)
    assert result.output.isprintable()
    assert len(result.output) < 2 * MAX_EXCERPT


@pytest.mark.parametrize(
    "response",
    [
        b"HTTP/1.1 200 OK\nContent-Length: 2\n\nok",
        b"HTTP/1.1 200 OK\r\n\r\n" + b"x" * 20_000,
        b"HTTP/1.1 302 Found\r\nLocation: /away\r\nContent-Length: 0\r\n\r\n",
    ],
    ids=["line feeds", "endless body", "redirect"],
)
@pytest.mark.parametrize("is_unix", [False, True])
async def test_a_probe_passes_as_the_kubelets_does(response, is_unix, tmp_path):
    heads, ended = [], asyncio.Event()

    async def respond(reader, writer):
        heads.append(await reader.readuntil(b"\r\n\r\n"))
        writer.write(response)
        with suppress(ConnectionError):
            await reader.read()
        writer.close()
        ended.set()

    if is_unix:
        address = Address("", 0, path=str(tmp_path / "s"))
        server = await asyncio.start_unix_server(respond, address.path)
    else:
        server = await asyncio.start_server(respond, "127.0.0.1", 0)
        address = Address(*server.sockets[0].getsockname())
    async with server:
        headers = (("X-A", "1"), ("X-A", "2"))
        result = await probe(system_runtime(), address, "/is it up#/login", headers=headers)
        await ended.wait()
    (head,) = heads
    assert result.status == "passing"
    assert head.startswith(b"GET /is%20it%20up HTTP/1.1\r\n")
    assert b"\r\nX-A: 1\r\nX-A: 2\r\n" in head


@pytest.mark.parametrize("check", ["/", "grpc"])
async def test_a_silent_program_fails_after_the_probes_own_timeout(check):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        async with asyncio.timeout(PROBE_TIMEOUT / 2):
            result = await probe(
                system_runtime(), Address(*silent.getsockname()), check, timeout=0.05
            )
    assert result.status == "critical"


@pytest.mark.slow
async def test_a_grpc_check_asks_for_the_server_or_one_service():
    import grpc

    check = grpc.unary_unary_rpc_method_handler(lambda it, _: b"\x08\x02" if it else b"\x08\x01")
    health = grpc.method_handlers_generic_handler("grpc.health.v1.Health", {"Check": check})
    with ThreadPoolExecutor(1) as threads:
        server = grpc.server(threads, handlers=[health])
        address = Address("127.0.0.1", server.add_insecure_port("127.0.0.1:0"))
        server.start()
        try:
            results = [await probe(system_runtime(), address, it) for it in ("grpc", "grpc:cart")]
        finally:
            server.stop(0).wait()
    assert [each.status for each in results] == ["passing", "critical"]


@pytest.mark.acceptance
async def test_a_command_passes_only_with_status_0_and_in_time(monkeypatch):
    clock, owned = system_runtime().clock, set()
    assert (await probe_command(clock, "test $PORT = 7", {"PORT": "7"}, owned)).gets_traffic
    failed = await probe_command(clock, "echo recovering >&2; exit 1", {}, owned)
    assert not failed.gets_traffic
    assert "recovering" in failed.output
    monkeypatch.setattr("lictor.run.command_check.PROBE_TIMEOUT", 0.05)
    assert not (await probe_command(clock, "sleep 600", {}, owned)).gets_traffic
    assert not owned
