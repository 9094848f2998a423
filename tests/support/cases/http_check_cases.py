"""HTTP checks and the answers of their targets, generated from a seed."""

from __future__ import annotations

import gzip
from dataclasses import dataclass, field
from random import Random
from typing import Any

PORT, OTHER_PORT = "{port}", "{other}"
"""Placeholders for the target's ports."""


@dataclass
class Answer:
    """What a target sends. ``then`` is ``close`` or ``stall``."""

    chunks: list[bytes]
    then: str = "close"


@dataclass
class Http2Answer:
    """``quirk`` is empty, ``interim``, ``goaway``, ``trailers``, ``reset`` or ``stall``."""

    status: int
    headers: list[tuple[bytes, bytes]]
    body: bytes
    quirk: str = ""


@dataclass
class Case:
    """A check, and the answers to its first request and to each one that a redirect leads to."""

    check: dict[str, Any]
    answers: list[Answer | Http2Answer]
    listener: str = "plain"
    """``plain``, ``tls``, ``old tls`` or ``h2``."""
    deviation: dict[str, str] = field(default_factory=dict)
    """Both verdicts, by product, where deviations.md gives a reason for a difference."""


SEGMENTS = (
    "health", "a", "..", ".", "", "my page", "a%2Fb", "a%2fb", "%41", "%7E", "käse", "k%C3%A4se",
    "%FF", "a;b=c", "a:b@c", "(x)", "[1]", "a+b", "a|b", "{id}", "a\\b", '"q"', "*", "'", "^", "~",
)  # fmt: skip
QUERIES = (
    "", "", "", "?", "?a=b", "?next=a%2Fb%3Ac", "?a=%41&b=%7e", "?a=1;b=2", "?a[]=1&a[]=2", "?a+b",
    "?q={x}|y", "?q=100%", "?q=%zz", "?k=ä", "?a=b?c=d", "?a=/../b", '?q="x"',
)  # fmt: skip
USERS = ("",) * 12 + (
    "app:secret@", "app:k%C3%A4se@", "app:%E2%82%AC@", "app@", ":pw@", "a%40b:p%3Aw@", "a:b@c@",
    "app:p:w@", "app:%FF@", "app:a+b!@",
)  # fmt: skip
HOSTS = (*["127.0.0.1"] * 4, "localhost", "LocalHost")
METHODS = (*[""] * 6, "GET", "HEAD", "HEAD", "POST", "PUT", "DELETE", "OPTIONS", "get")
REQUEST_HEADERS = (
    {"Host": ["web.internal"]}, {"Accept": ["application/json"]}, {"User-Agent": ["probe/1"]},
    {"Authorization": ["Bearer abc"]}, {"X-Many": ["1", "2", "1"]}, {"x-lower": ["v"]},
    {"X-Empty": [""]}, {"X-Padded": ["  v\t"]}, {"X-Text": ["käse €"]}, {"Cookie": ["a=b; c=d"]},
    {"Content-Type": ["application/json"]}, {"Content-Length": ["999"]}, {"Range": ["bytes=0-"]},
    {"Accept-Encoding": ["br"]}, {"Connection": ["close"]}, {"X-Long": ["x" * 3000]},
)  # fmt: skip
STATUSES = (*[200] * 14, 201, 202, 204, 206, 299, 300, 304, 400, 401, 404, 429, 500, 503, 600, 999)
STATUS_LINES = (
    *[b"HTTP/1.1 %d OK"] * 8, b"HTTP/1.0 %d OK", b"HTTP/1.1 %d", b"HTTP/1.1 %d ", b"HTTP/2.0 %d OK",
    b"HTTP/1.1  %d OK", b"HTTP/1.1 %d All  is well ", b"HTTP/1.1 %d Gr\xc3\xbcn", b"HTTP/0.9 %d OK",
    b"HTTP/1.2 %d OK", b"HTTP/1.1 %d \x1b[1m", b"HTTP/1.1 %d " + b"x" * 9000,
)  # fmt: skip
BAD_STATUS_LINES = (
    b"HTTP/1.1 %dOK", b"http/1.1 %d OK", b"HTTP/2 %d OK", b"ICY %d OK", b"%d OK", b"HTTP %d OK",
    b"\r\nHTTP/1.1 %d OK", b" HTTP/1.1 %d OK", b"HTTP/1.1\t%d OK", b"HTTP/1.1 %d0 OK",
    b"\xef\xbb\xbfHTTP/1.1 %d OK", b"-e HTTP/1.1 %d OK",
)  # fmt: skip
HEADER_LINES = (
    [b"Content-Type: text/plain"], [b"Content-Security-Policy: " + b"a" * 9000],
    [b"Link: " + b"a" * 200_000], [b"X-%d: v" % number for number in range(300)],
    [b"X-Folded: a", b" b", b"\tc"], [b"X Space: v"], [b"X-Space : v"], [b"X-Tight:v"], [b"X-No:"],
    [b": no name"], [b"X-Latin: \xe4"], [b"X-\xc3\xa4: v"], [b"X-Control: a\x01b\x7f"],
    [b"X-Zero: a\0b"], [b"X-Return: a\rb"], [b"X(a): v"], [b"Connection: keep-alive"],
    [b"Connection: close"], [b"Upgrade: h2,h2c", b"Connection: Upgrade"],
    [b"Server: a", b"Server: b"],
    [b"Content-Type: a/b", b"Content-Type: c/d"], [b"Set-Cookie: a b=;;\""], [b"Location: /away"],
    [b"Content-Encoding: br"], [b"Content-Encoding: zstd"], [b"Content-Encoding: UTF-8"],
    [b"X-Content-Length: x"], [b"X-Note: a", b" Content-Length: x"],
)  # fmt: skip
BAD_HEADER_LINES = (
    [b"no colon"], [b"Content-Length: many"], [b"Content-Length: -1"], [b"Content-Length: 2, 2"],
    [b"Content-Length: 1", b"Content-Length: 2"],
)  # fmt: skip
INTERIM = (b"HTTP/1.1 100 Continue\r\n\r\n", b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n")
BODIES = (b"", b"ok", b"ok\n", b'{"status": "UP"}', "grün".encode(), b"0123456789" * 900 + b"end")
REFERENCES = (
    "/hop%d", "hop%d", "../hop%d", "./a/../hop%d", "?hop%d", "/hop%d?next=a%%2Fb#top",
    "/my page/hop%d", "/käse/hop%d", f"http://127.0.0.1:{PORT}/hop%d",
    f"//127.0.0.1:{PORT}/hop%d",
    f"http://127.0.0.1:{OTHER_PORT}/hop%d", f"HTTP://localhost:{OTHER_PORT}/hop%d",
    f"http://new:user@127.0.0.1:{OTHER_PORT}/hop%d",
)  # fmt: skip


def generated_case(rng: Random) -> Case:
    listener = rng.choice((*["plain"] * 15, "tls", "tls", "old tls", "h2", "h2"))
    hops = rng.choice((*[0] * 20, 1, 1, 1, 2, 3, 9, 10)) if listener == "plain" else 0
    # a relative redirect from a path with an empty or a dot segment is a deviation
    segments = [each for each in SEGMENTS if each.strip(".") or not hops]
    check = _check(rng, "http" if listener == "plain" else "https", segments)
    if listener == "h2":
        for name in ("Connection", "X-Padded"):  # HTTP/2 forbids both
            check["Header"].pop(name, None)
        return Case(check, [_http2_answer(rng, check)], listener)
    if hops > 1:  # Consul 1.8.7 gives credentials to another host that redirects to itself
        for name in ("Authorization", "Cookie"):
            check["Header"].pop(name, None)
    statuses = rng.choices((301, 302, 302, 303, 307, 308), k=hops)
    if check["Body"]:  # Consul 1.8.7 sends a body again that an earlier redirect has dropped
        statuses.sort(reverse=True)
    redirects = [_redirect(rng, status, hop) for hop, status in enumerate(statuses, 1)]
    return Case(check, [*redirects, _answer(rng)], listener)


def _check(rng: Random, scheme: str, segments: list[str]) -> dict[str, Any]:
    path = "".join(f"/{segment}" for segment in rng.choices(segments, k=rng.randrange(4)))
    rest = path + rng.choice(QUERIES) + rng.choice(("", "", "", "", "#/login", "#a?b"))
    scheme = rng.choice((*[scheme] * 9, scheme.upper()))
    headers: dict[str, list[str]] = {}
    for more in rng.sample(REQUEST_HEADERS, rng.choice((0, 0, 1, 2, 3))):
        headers |= more
    return {
        "HTTP": f"{scheme}://{rng.choice(USERS)}{rng.choice(HOSTS)}:{PORT}{rest}",
        "Method": rng.choice(METHODS),
        "Header": headers,
        "Body": rng.choice((*[""] * 12, "ping", '{"käse": 1}', "x" * 70_000)),
        "TLSSkipVerify": rng.random() < 0.95,
    }


def _redirect(rng: Random, status: int, hop: int) -> Answer:
    head = f"HTTP/1.1 {status} Moved\r\n{rng.choice(('Location', 'location'))}: "
    return Answer([f"{head}{rng.choice(REFERENCES) % hop}\r\nContent-Length: 0\r\n\r\n".encode()])


def _answer(rng: Random) -> Answer:
    line_end = rng.choice((b"\r\n", b"\r\n", b"\r\n", b"\n"))
    status_line = rng.choice(BAD_STATUS_LINES if rng.random() < 0.04 else STATUS_LINES)
    groups = rng.sample(HEADER_LINES, rng.randrange(4))
    status = rng.choice(STATUSES)
    if rng.random() < 0.04 and status not in {204, 304}:
        framing, body, then = rng.choice(BAD_HEADER_LINES), b"ok", "close"
    else:
        framing, body, then = _framed(rng, rng.choice(BODIES))
    lines = [status_line % status, *framing, *(line for group in groups for line in group)]
    head = b"".join(rng.choices(INTERIM, k=rng.choice((*[0] * 9, 1, 2))))
    head += line_end.join([*lines, b"", b""])
    whole = head + body
    if rng.random() < 0.03:
        whole = head[: rng.randrange(len(head))]
    cuts = sorted(rng.randrange(len(whole) + 1) for _ in range(rng.choice((0, 0, 1, 3))))
    chunks = [whole[start:end] for start, end in zip([0, *cuts], [*cuts, None], strict=True)]
    return Answer(chunks, then)


def _framed(rng: Random, body: bytes) -> tuple[list[bytes], bytes, str]:
    """The headers that frame ``body``, the bytes after the headers, and what happens then."""
    length, chunked = b"Content-Length: %d" % len(body), b"Transfer-Encoding: chunked"
    chunks = b"".join(b"%x\r\n%s\r\n" % (len(part), part) for part in (body[:1], body[1:]) if part)
    packed, zipped = gzip.compress(body, mtime=0), b"Content-Encoding: gzip"
    return rng.choice(
        (
            *[([length], body, "close")] * 6,
            ([length], body, "stall"),
            ([length.lower() + b" "], body, "close"),
            ([length, length], body, "close"),
            ([b"Content-Length: 00%d" % len(body)], body, "close"),
            ([b"Content-Length:"], body, "close"),
            ([b"Content-Length: %d" % (len(body) + 33)], body, "close"),
            ([b"Content-Length: %d" % (len(body) + 33)], body, "stall"),
            ([length], body + b"\r\nmore", "close"),
            ([], body, "close"),
            ([], body, "stall"),
            ([chunked], chunks + b"0\r\n\r\n", "close"),
            ([chunked.upper()], chunks + b"0;last\r\nX-Sum: 1\r\n\r\n", "stall"),
            ([chunked, b"Content-Length: 1"], chunks + b"0\r\n\r\n", "close"),
            ([chunked], chunks, "close"),
            ([chunked], chunks, "stall"),
            ([chunked], chunks + b"not a chunk\r\n", "close"),
            ([zipped, b"Content-Length: %d" % len(packed)], packed, "close"),
            ([zipped], packed[:-4], "close"),
            ([zipped], b"plain text, and no gzip", "close"),
        )
    )


def _http2_answer(rng: Random, check: dict[str, Any]) -> Http2Answer:
    headers = [
        (b"content-security-policy", b"a" * rng.choice((10, 9000, 100_000))),
        (b"content-encoding", b"br"),
        (b"x-latin", b"\xe4"),
    ]
    status = rng.choice(STATUSES)
    has_body = check["Method"] != "HEAD" and status not in {204, 304}
    body = rng.choice((*BODIES, b"x" * 200_000 + b"end")) if has_body else b""
    quirk = rng.choice(("", "", "", "interim", "goaway", "trailers", "reset", "stall"))
    return Http2Answer(status, rng.sample(headers, rng.randrange(3)), body, quirk)


def _deviating(consul: str, lictor: str, *, rest: str = "/", lines: bytes = b"") -> Case:
    answer = Answer([b"HTTP/1.1 200 OK\r\n%s\r\nok" % lines])
    check = {"HTTP": f"http://127.0.0.1:{PORT}{rest}", "Header": {}}
    return Case(check, [answer], deviation={"consul": consul, "lictor": lictor})


DEVIATIONS = (
    _deviating("critical", "passing", lines=b"Transfer-Encoding: identity\r\n"),
    _deviating("critical", "passing", lines=b"Transfer-Encoding: gzip, chunked\r\n"),
    _deviating("critical", "passing", rest="/100%"),
    _deviating("critical", "passing", rest="/health\n"),
    _deviating("passing", "critical", lines=b"X-Huge: %s\r\n" % (b"x" * 1_100_000)),
)
