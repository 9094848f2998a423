"""Heads that Go's server reads and httptools does not."""

from __future__ import annotations

import asyncio

import pytest

from lictor.registry.http.server.parser import MAX_HEAD

READ = b"GET /v1/status/leader HTTP/1.1\r\nHost: x\r\n"
WRITE = b"PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\n"
CHUNKED = b"Transfer-Encoding: chunked\r\n"


@pytest.mark.parametrize(
    "request_",
    [
        (READ + b"\r\n").replace(b"\r", b""),
        (WRITE + b"Content-Length: 2\r\n\r\n").replace(b"\r", b"") + b"\n\n",
        READ + b"\n",
        READ + b"".join(b"X-%d: a\r\n" % number for number in range(1000)) + b"\r\n",
        READ + b"Cookie: " + b"a" * 1_000_000 + b"\r\n\r\n",
        b"GET /v1/status/leader?" + b"a" * 1_000_000 + b" HTTP/1.1\r\nHost: x\r\n\r\n",
        WRITE + b"Content-Length: 2\r\nContent-Length: 2\r\n\r\n\n\n",
        WRITE + b"X-Long: a\r\n b\r\n\tc\r\nContent-Length: 2\r\n\r\n\n\n",
        WRITE + b"Connection: Upgrade\r\nUpgrade: h2c\r\nContent-Length: 2\r\n\r\n\n\n",
    ],
    ids=[
        "LF", "LF and a body", "both", "many", "long", "long target", "length twice",
        "folded", "upgrade",
    ],
)  # fmt: skip
async def test_heads_that_go_accepts_are_served_repeatedly(agent, client, request_):
    for _ in range(3):
        client.send(request_)
        assert (await client.receive()).status == 200
    if request_.startswith(b"PUT"):
        assert agent.server.machine.state.kv.rows["a"].value == b"\n\n"


@pytest.mark.parametrize(
    "head",
    [
        WRITE + CHUNKED + b"Content-Length: 2\r\n",
        WRITE + b"content-length: 0\r\n" + CHUNKED,
        WRITE.replace(b"1.1", b"1.0") + b"Connection: keep-alive\r\n" + CHUNKED,
        WRITE + b"Transfer-Encoding:\r\n chunked\r\n",
    ],
    ids=["chunks and a length", "a length and chunks", "chunks in HTTP/1.0", "folded"],
)
async def test_a_request_with_ambiguous_framing_is_the_last_of_its_connection(agent, head):
    reader, writer = await asyncio.open_connection(*agent.address)
    following = WRITE.replace(b"kv/a", b"kv/b") + b"Content-Length: 0\r\n\r\n"
    writer.write(head + b"\r\n2\r\nhi\r\n0\r\n\r\n" + following)
    answered = await asyncio.wait_for(reader.read(), 10)
    writer.close()
    assert answered.count(b"HTTP/1.") == 1
    assert b"Connection: close" in answered
    rows = agent.server.machine.state.kv.rows
    assert (list(rows), rows["a"].value) == (["a"], b"hi")


async def test_a_path_may_have_unescaped_non_ascii_bytes(agent, client):
    target = "/v1/kv/ключ".encode()
    client.send(WRITE.replace(b"/v1/kv/a", target) + b"Content-Length: 1\r\n\r\nx")
    assert (await client.receive()).status == 200
    assert agent.server.machine.state.kv.rows["ключ"].value == b"x"
    for _ in range(2):
        client.send(b"GET " + target + b"?raw HTTP/1.1\r\nHost: x\r\n\r\n")
        assert (await client.receive()).text == "x"


async def test_a_fragmented_request_is_answered(client):
    for _ in range(2):
        for line in (b"GET /v1/status/leader HTTP/1.1\n", b"Host: x\n", b"\n"):
            client.send(line)
            for _ in range(10):
                await asyncio.sleep(0)
        assert (await client.receive()).status == 200


@pytest.mark.parametrize(
    ("request_", "status"),
    [
        (WRITE + b"Expect: foo\r\nContent-Length: 1\r\n\r\na", 417),
        (READ + b"expect: foo\n\n", 417),
        (READ + b"Cookie: " + b"a" * MAX_HEAD + b"\r\n\r\n", 431),
        (WRITE + b"Content-Length: 1\r\nContent-Length: 2\r\n\r\naa", 400),
        (WRITE + b"Content-Length: 1\nContent-Length: 01\n\na", 400),
        (b"PUT /v1/kv/a HTTP/1.1\r\n b\r\nHost: x\r\nContent-Length: 1\r\n\r\na", 400),
        (b"nonsense\n", 400),
        (b"\x16\x03\x01", 400),
    ],
)
async def test_heads_that_go_rejects_close_the_connection(agent, client, request_, status):
    client.send(request_)
    response = await client.reader.read()
    assert response.startswith(b"HTTP/1.1 %d " % status)
    assert "a" not in agent.server.machine.state.kv.rows
