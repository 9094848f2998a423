"""The doctor on the reference site as processes: the faults that need real files and proxies."""

import asyncio
import socket

import pytest
from support.doctor_faults import checks, quiet, until_healthy, until_named
from support.site import layout
from support.site.processes import ProcessSite

pytestmark = [pytest.mark.soak, pytest.mark.needs_envoy]


async def unwritable_audit_file(site, path):
    """The error is logged in a thread, and the agent's own output has no warnings."""
    site.overrides["s1"] = {"history.audit_file": str(path), "log_level": "error"}
    await site.restart("s1")
    path.unlink()
    path.mkdir()
    await site.api("c0", "shop").put("/v1/kv/shop/audited", "1")
    await until_named(site, "agent-keeps-logging", "s1", "audit file not written", at="c0")
    assert "audit" not in str((await checks(site, "c0", "shop"))["agent-keeps-logging"])
    path.rmdir()


async def bad_requests(site):
    for _ in range(20):
        for path in ("/v1/kv/bank/x", "/v1/agent/service/register", "/v1/config", "/v1/txn"):
            assert (await site.api("c1", "shop").request("PUT", path, "{")).status >= 400
        await asyncio.sleep(2)
    assert (await checks(site))["agent-keeps-logging"]["Status"] == "ok"


async def taken_port(site, name):
    agent, service = next(it for it in layout.registrations(site.port) if it[1]["Name"] == name)
    api, proxy = site.api(agent, name), service["Connect"]["SidecarService"]["Proxy"]
    with socket.create_server(("127.0.0.1", 0)) as rival:
        proxy["Upstreams"][0]["LocalBindPort"] = rival.getsockname()[1]
        await api.put("/v1/agent/service/register", service)
        await until_named(site, "proxy-rejected-config", name, "already in use", within=40)


@pytest.fixture(scope="module")
def own_site(tmp_path_factory):
    with ProcessSite(tmp_path_factory.mktemp("site")) as site:
        site.run(quiet(site))
        site.run(until_healthy(site))
        yield site


def test_a_logged_fault_is_named_and_bad_requests_are_not(own_site, tmp_path):
    own_site.run(unwritable_audit_file(own_site, tmp_path / "audit.jsonl"))
    own_site.run(until_healthy(own_site))
    own_site.run(bad_requests(own_site))


@pytest.mark.parametrize("name", ["shop-web", "bank-web"], ids=["envoy", "builtin"])
def test_a_port_that_is_taken_is_named(own_site, name):
    own_site.run(taken_port(own_site, name))
