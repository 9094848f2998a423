"""The doctor on the reference site as processes: the faults that need real files and proxies."""

import asyncio

import pytest
from support.doctor_faults import checks, quiet, until_healthy, until_named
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


def test_a_healthy_site_passes_and_a_logged_fault_is_named(tmp_path):
    with ProcessSite(tmp_path) as site:
        site.run(quiet(site))
        site.run(until_healthy(site))
        site.run(unwritable_audit_file(site, tmp_path / "audit.jsonl"))
        site.run(until_healthy(site))
        site.run(bad_requests(site))
