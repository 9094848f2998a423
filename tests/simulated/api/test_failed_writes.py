"""What an agent logs about the writes that it refuses."""

import asyncio

from structlog.testing import capture_logs
from support.simulated_acl import MANAGED, ROOT, with_acls
from support.simulated_cluster import CALLER, simulated

from lictor.registry.http.server import failed_writes
from lictor.runtime.conditions import PROVOKED

REGISTER = "/v1/agent/service/register"
SECRET = "bbbbbbbb-0000-0000-0000-000000000001"


async def logged(cluster, agent, method, path, body=b"", **options):
    """The response to a request that fails, and the lines about it."""
    with capture_logs() as lines:
        response = await cluster.response(agent, method, path, body, **options)
    assert response.status >= 400
    return response, [each for each in lines if each["event"] == "write failed"]


@with_acls(1)
async def test_a_refused_write_is_logged_with_its_caller_and_reason(cluster):
    for method, path, body, token in (
        ("PUT", REGISTER, {"Name": "shop"}, ""),
        ("PUT", REGISTER, {"Name": "shop", "Meta": {"a.b": "c"}}, ROOT),
        ("PUT", REGISTER, b"{", ROOT),
        ("POST", REGISTER, {"Name": "shop"}, ROOT),
        ("PUT", "/v1/agent/check/register", {"Name": "c", "TTL": "5s"}, SECRET),
        ("PUT", "/v1/agent/check/pass/nothing", b"", ROOT),
        ("PUT", "/v1/agent/service/maintenance/nothing", b"", ROOT),
        ("PUT", "/v1/catalog/register", {"Node": "n", "Address": "10.0.0.9"}, ""),
        ("PUT", "/v1/kv/a", b"", ""),
    ):
        for agent in ("s0", "c"):
            response, [line] = await logged(cluster, agent, method, f"{path}?token={token}", body)
            assert line == {
                "event": "write failed",
                "log_level": "warning",
                "method": method,
                "path": path,
                "from": cluster.world.host(CALLER).address,
                "status": response.status,
                "reason": response.body.decode(),
            }
    assert not (await logged(cluster, "c", "GET", "/v1/kv/a"))[1]


@with_acls(1)
async def test_no_secret_is_logged(cluster):
    check = {"Name": "c", "HTTP": f"http://a:{SECRET}@[", "Header": {"Authorization": SECRET}}
    for path, body, token in (
        (f"/v1/acl/token/{SECRET}", {}, ROOT),
        ("/v1/acl/token", {"SecretID": SECRET + "x"}, ROOT),
        (f"/v1/agent/check/pass/a&token={SECRET}", b"", ""),
        (f"/v1/agent/check/pass/{SECRET}", b"", SECRET),
        ("/v1/agent/check/register", check, ROOT),
        ("/v1/agent/check/register", check | {"Header": {}}, ROOT),
    ):
        _, [line] = await logged(cluster, "s0", "PUT", path, body, token=token)
        assert line["reason"]
        assert SECRET not in str(line)


@simulated(1, **MANAGED)
async def test_repeats_are_limited_and_hide_no_other_failure(cluster):
    async def count(paths, **options):
        found = [await logged(cluster, "s0", "PUT", each, b"{", **options) for each in paths]
        return sum(len(lines) for _, lines in found)

    for _ in range(2):
        assert await count(f"/v1/kv/{n}" for n in range(30)) == failed_writes.MAX_LINES_PER_SOURCE
        assert await count([REGISTER] * 3) == 1
        assert await count(["/v1/kv/0"], source="another") == 1
        await asyncio.sleep(failed_writes.PERIOD)


@simulated(1, **{"http_config.allow_write_http_from": ["127.0.0.0/8"]})
async def test_a_write_from_a_forbidden_address_is_logged(cluster):
    _, [line] = await logged(cluster, "s0", "PUT", REGISTER, {"Name": "shop"})
    assert line["status"] == 403
    assert line["event"] in PROVOKED  # no caller can make the doctor report a fault
