"""Every request leaves one debug line, without secrets, and none while nobody reads them."""

from __future__ import annotations

import pytest
from structlog.testing import capture_logs
from support.memory_server import head
from support.polling import until

from lictor.registry.http.server.request_log import MAX_URL, redacted
from lictor.runtime.logs.debug_log import DEBUG_LOG


@pytest.fixture
def lines(monkeypatch):
    monkeypatch.setattr(DEBUG_LOG, "is_read", True)
    with capture_logs() as found:
        yield found


def requests(lines):
    return [(line["method"], line["url"], line["status"]) for line in lines]


@pytest.mark.parametrize(
    "target",
    [
        "/v1/kv/a?token=s3cret",
        "/v1/kv/a?token=s3cret&token=s3cret",
        "/v1/kv/a?stale;%74oKen=s3cret&raw",
        "/v1/kv/a?stale?token=s3cret",
        "/v1/kv/a?dc=a?token=s3cret",
        "/v1/kv/a&token=s3cret",
        "/v1/kv/%zz?token=s3cret%zz",
        "/v1/acl/info/s3cret",
        "/v1/acl/clone/s3cret?token=s3cret",
        "/v1/%61cl%2Fdestroy/s3cret",
        "/prefix/v1/acl//x/../info/s3cret",
        "/v1/kv/../acl/info/s3cret",
        "/v1/acl/info/-?path-rest=s3cret",
        "http://user:s3cret@host/v1/kv/a",
        "http://user:s3cret" + "x" * MAX_URL + "@host/v1/acl/info/s3cret",
        "/v1/kv/a?token=s3cret" + "x" * MAX_URL,
    ],
    ids=lambda target: target[:40],
)
def test_a_secret_is_hidden(target):
    assert "s3cret" not in redacted(target)


@pytest.mark.parametrize(
    "target",
    [
        "/v1/kv/acl/info/a%20b?dc=east&raw",
        "/v1/session/renew/adf4238a-882b-9ddc-4a9d-5b6758e4159e",
        "/v1/acl/token/self",
        "/v1/kv/user@host?filter=a==b",
    ],
)
def test_the_rest_is_shown_as_it_was_sent(target):
    assert redacted(target) == target


async def test_written_cached_and_refused_requests_have_one_line_each(agent, client, lines):
    sent = [
        ("PUT", "/v1/kv/a", 200),
        *[("GET", "/v1/kv/a", 200)] * 3,
        ("GET", "/v1/none", 404),
        ("PATCH", "/v1/kv/a", 405),
    ]
    for method, path, _ in sent:
        await client.request(method, path)
    assert agent.http.response_cache.hits == 1
    debug = [line for line in lines if line["log_level"] == "debug"]
    assert requests(debug) == sent
    assert all(line["from"].startswith("127.0.0.1:") for line in debug)


@pytest.mark.parametrize(
    ("data", "logged"),
    [
        (head("GET", "/v1/kv/%zz?token=a"), ("GET", "/v1/kv/%zz?token=<hidden>", 400)),
        (b"GET /v1/kv/\xff HTTP/1.1\r\nno colon\r\n\r\n", ("GET", "/v1/kv/%FF", 400)),
        (b"GET /a\x1b[2J b HTTP/1.1\r\n\r\n", ("GET", "/a", 400)),
        (b'{"SecretID": "a"}\r\n\r\n', ("", "", 400)),
        (b"PUT /v1/kv/a HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\nz\r\n\r\n",
         ("PUT", "/v1/kv/a", 400)),
    ],
)  # fmt: skip
async def test_a_malformed_request_has_one_line(client, lines, data, logged):
    client.send(data)
    assert (await client.receive()).status == 400
    assert requests(lines) == [logged]


async def test_a_request_that_its_client_gives_up_has_a_line(agent, lines):
    client = await agent.connect()
    client.send(head("GET", "/v1/kv/a?index=99999"))
    await client.close()
    await until(lambda: lines)
    assert requests(lines) == [("GET", "/v1/kv/a?index=99999", "aborted")]


async def test_no_line_is_made_without_a_reader(client, lines, monkeypatch):
    monkeypatch.setattr(DEBUG_LOG, "is_read", False)
    await client.request("GET", "/v1/kv/a")
    assert lines == []
