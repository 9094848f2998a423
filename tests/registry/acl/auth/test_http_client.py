"""The HTTP client of auth methods against real servers on loopback."""

import asyncio
import gzip
from contextlib import asynccontextmanager

import pytest
import trustme
from aiohttp import web
from support.tls_contexts import server_context

from lictor.registry.acl.auth.http_client import MAX_BYTES, Forbidden, Missing, RealHTTPClient
from lictor.registry.errors import Refused

CA = trustme.CA().create_child_ca()
PEM = "# Főtanúsítvány\n" + CA.cert_pem.bytes().decode()
BODIES = {
    "/largest": b"1".rjust(MAX_BYTES),
    "/large": b"1".ljust(MAX_BYTES + 1),
    "/deep": b"[" * 100_000,
    "/binary": b'"\xff"',
    "/empty": b"",
}


@asynccontextmanager
async def serving(*, secure=False):
    """Yields its URL, and the paths that it was asked for."""
    requests = []

    async def answer(request):
        requests.append(request.path)
        if request.path == "/moved":
            return web.Response(status=307, headers={"Location": request.query.get("to", "/moved")})
        if request.path == "/forbidden":
            return web.Response(status=403)
        if request.path == "/gone":
            return web.Response(status=404)
        if request.path == "/gzip":
            return web.Response(body=gzip.compress(b"1"), headers={"Content-Encoding": "gzip"})
        if request.path in BODIES:
            return web.Response(body=BODIES[request.path])
        response = web.StreamResponse(status=503 if request.path == "/down" else 200)
        await response.prepare(request)
        for chunk in (b'{"keys"', b":", b"[]}"):
            await response.write(chunk)
            for _ in range(10):  # lets the client see each piece alone
                await asyncio.sleep(0)
        return response

    context = server_context(CA, "127.0.0.1")
    runner = web.ServerRunner(web.Server(answer))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=context if secure else None).start()
    try:
        yield f"http{'s' * secure}://127.0.0.1:{runner.addresses[0][1]}", requests
    finally:
        await runner.cleanup()


def ask(url, **more):
    return RealHTTPClient().ask(url, ca_cert=PEM, **more)


@pytest.mark.parametrize("secure", [False, True])
async def test_a_body_is_read_to_its_end(secure):
    async with serving(secure=secure) as (url, _):
        assert await ask(f"{url}/pieces") == {"keys": []}
        assert await ask(f"{url}/pieces", token="t", body={}) == {"keys": []}
        assert await ask(f"{url}/largest") == 1


@pytest.mark.parametrize(
    ("path", "kind"), [("/forbidden", Forbidden), ("/gone", Missing), ("/down", Refused)]
)
async def test_a_missing_permission_is_told_from_other_failures(path, kind):
    async with serving() as (url, _):
        with pytest.raises(Refused) as raised:
            await ask(url + path)
    assert raised.type is kind


@pytest.mark.parametrize(
    ("path", "why"),
    [
        ("/large", "larger than 1048576 bytes"),
        ("/deep", "nested too deeply"),
        ("/binary", "(?i)utf-8"),
        ("/empty", "truncated"),
        ("/gzip", "malformed"),
        ("/down", "503 Service Unavailable"),
        ("/moved", "10 redirects"),
        ("/moved?to=ftp://127.0.0.1/", "ftp"),
        ("/moved?to=http://[", "GET"),
    ],
)
async def test_a_bad_response_is_refused_with_its_reason_and_no_password(path, why):
    async with serving() as (url, _):
        with pytest.raises(Refused, match=why) as refusal:
            await ask(url.replace("//", "//user:secret@") + path)
    assert "secret" not in str(refusal.value)


async def test_redirects_are_followed_but_never_with_a_token_or_to_plain_http():
    async with serving() as (plain, requests), serving(secure=True) as (secure, _):
        assert await ask(f"{plain}/moved?to={secure}/moved?to=/keys") == {"keys": []}
        for more in ({"token": "t"}, {"body": {}}):
            with pytest.raises(Refused, match="307"):
                await ask(f"{plain}/moved?to=/keys", **more)
        for start in (secure, f"{plain}/moved?to={secure}"):
            with pytest.raises(Refused, match="from HTTPS to HTTP"):
                await ask(f"{start}/moved?to={plain.upper()}/keys")
        assert set(requests) == {"/moved"}


async def test_an_invalid_ca_certificate_is_refused():
    async with serving(secure=True) as (url, requests):
        with pytest.raises(Refused, match="certificate"):
            await RealHTTPClient().ask(url, ca_cert="é")
        assert not requests
