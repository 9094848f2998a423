"""The metrics that the alert rules watch: findings, expiries, backups and the disk."""

import asyncio
from datetime import UTC, datetime

import pytest
import trustme
from structlog.testing import capture_logs
from support.simulated_acl import MANAGED, ROOT, with_acls
from support.simulated_cluster import simulated
from support.simulated_metrics import SCRAPED, findings, keep_scraping, scrape

from lictor.registry.agent import expiries
from lictor.registry.doctor import checks, metrics

pytestmark = pytest.mark.slow

DAY = 86_400
DEAD = ("service-no-healthy-instance", "error")
RUNS = "lictor_doctor_runs_total"
LIFETIME = "lictor_agent_credential_lifetime_seconds"
WARNING = "lictor_agent_credential_warning_seconds"
SAVED = ("lictor_snapshot_last_success_timestamp_seconds",)
BACKUPS = {"snapshot_agent": {"snapshot": {"interval": "1h"}, "local_storage": {"path": "/backup"}}}


async def register(cluster, name, status="critical", at="s0", **service):
    check = {"CheckID": name, "Name": "ping", "ServiceID": name, "Status": status}
    body = {"Node": "apps", "Address": "10.9.0.1", "Service": {"Service": name, **service}}
    await cluster.call(at, "PUT", "/v1/catalog/register", body | {"Check": check}, token=ROOT)


@simulated(3, **SCRAPED)
async def test_a_series_follows_its_finding_and_the_leadership(cluster):
    await register(cluster, "payroll")
    leader, follower = await cluster.leader(), await cluster.follower()
    at_leader, at_follower = await asyncio.gather(
        keep_scraping(cluster, leader), keep_scraping(cluster, follower)
    )
    assert (findings(at_leader), findings(at_follower)) == ({DEAD: 1}, {})
    assert "payroll" not in str(at_leader)

    await cluster.agents[leader].server.hand_over()
    assert findings(await scrape(cluster, leader)) == {}
    leader = await cluster.leader()
    assert findings(await keep_scraping(cluster, leader)) == {DEAD: 1}
    await register(cluster, "payroll", "passing")
    assert findings(await keep_scraping(cluster, leader)) == {}


@with_acls(1, **SCRAPED)
async def test_the_metric_has_the_findings_of_the_command_also_the_omitted_ones(cluster):
    for number in range(checks.MAX_FINDINGS + 2):
        await register(cluster, f"service-{number}")
    counted = findings(await keep_scraping(cluster, "s0"))
    report = (await cluster.get("s0", "/v1/lictor/doctor", token=ROOT))["Checks"]
    assert counted[DEAD] == checks.MAX_FINDINGS + 2
    assert set(counted) == {
        (it["Code"], one["Severity"]) for it in report for one in it["Findings"]
    }


@simulated(1, **SCRAPED)
async def test_the_doctor_runs_only_for_scrapes_and_less_often_on_more_records(
    cluster, monkeypatch
):
    monkeypatch.setattr(metrics, "MAX_SCRAPE_INTERVAL", 60.0)
    await scrape(cluster, "s0")
    await asyncio.sleep(metrics.MAX_SCRAPE_INTERVAL + 1)
    assert (await scrape(cluster, "s0"))[RUNS, "ok"] == 0

    await register(cluster, "a")
    assert (await keep_scraping(cluster, "s0", seconds=110))[RUNS, "ok"] == 3
    monkeypatch.setattr(metrics, "RECORD_RATE", 0.01)
    found = await keep_scraping(cluster, "s0", seconds=110)
    assert (found[RUNS, "ok"], findings(found)) == (4, {DEAD: 1})

    await asyncio.sleep(metrics.MAX_SCRAPE_INTERVAL + 1)
    found = await scrape(cluster, "s0")
    assert (found[RUNS, "ok"], findings(found)) == (4, {})


@simulated(1, **SCRAPED | {"telemetry.prefix_filter": ["-lictor_doctor_findings"]})
async def test_a_filter_on_the_metric_stops_the_runs(cluster):
    assert (await keep_scraping(cluster, "s0"))[RUNS, "ok"] == 0


@simulated(1, **SCRAPED | {"telemetry.statsd_address": "127.0.0.1:8125"})
async def test_a_sink_counts_as_a_scrape(cluster):
    await register(cluster, "a")
    await asyncio.sleep(60)
    assert findings(await scrape(cluster, "s0")) == {DEAD: 1}


@simulated(1, **SCRAPED)
async def test_a_failed_run_is_counted_and_ends_no_alert(cluster, monkeypatch):
    await register(cluster, "a")
    await keep_scraping(cluster, "s0")
    with monkeypatch.context() as patch, capture_logs():
        patch.setitem(checks.CHECKS["access"], "broken", lambda _: 1 / 0)
        found = await keep_scraping(cluster, "s0")
    assert (found[RUNS, "failed"] > 0, findings(found)) == (True, {DEAD: 1})
    assert (await keep_scraping(cluster, "s0"))[RUNS, "ok"] > found[RUNS, "ok"]


@with_acls(1, **SCRAPED | {"acl.tokens.agent": ROOT, "acl.tokens.dns": ROOT})
async def test_an_agent_without_servers_reports_its_own_findings(cluster):
    assert findings(await keep_scraping(cluster, "c")) == {}
    cluster.crash("s0")
    assert (
        findings(await keep_scraping(cluster, "c", seconds=300))["agent-not-syncing", "error"] == 1
    )


OWN_TOKENS = {f"acl.tokens.{kind}": ROOT for kind in ("agent", "dns", "replication")}


@simulated(1, **SCRAPED | MANAGED | OWN_TOKENS | {"connect.enabled": True})
async def test_what_acls_hide_of_another_datacenter_is_no_finding(cluster):
    await cluster.add_datacenter(primary_datacenter="dc1", **{"acl.enable_token_replication": True})
    await asyncio.sleep(20)
    await register(cluster, "gateway", "passing", at="far", Kind="mesh-gateway", Port=1)
    await register(cluster, "api", "passing", at="far", Connect={"Native": True}, Port=2)
    upstream = {"DestinationName": "api", "Datacenter": "dc2", "LocalBindPort": 3}
    proxy = {
        "DestinationServiceName": "web",
        "Upstreams": [upstream],
        "MeshGateway": {"Mode": "remote"},
    }
    await register(cluster, "web-proxy", "passing", Kind="connect-proxy", Port=4, Proxy=proxy)
    for found in await asyncio.gather(keep_scraping(cluster, "s0"), keep_scraping(cluster, "far")):
        assert (found[RUNS, "ok"], findings(found)) == (1, {})
    cluster.crash("far")
    assert ("datacenter-unreachable", "error") in findings(await keep_scraping(cluster, "s0"))


def install_certificate(host, directory, interface, *, days):
    """Write a certificate, its key and its CA; return their settings."""
    authority = trustme.CA()
    end = datetime.fromtimestamp(host.runtime.clock.wall() + days * DAY, UTC)
    issued = authority.issue_cert("c", not_after=end)
    pems = {
        "cert_file": issued.cert_chain_pems[0],
        "key_file": issued.private_key_pem,
        "ca_file": authority.cert_pem,
    }
    for name, pem in pems.items():
        pem.write_to_path(directory / f"{interface}-{name}")
        host.disk.write_atomic(directory / f"{interface}-{name}", pem.bytes())
    return {f"tls.{interface}.{name}": str(directory / f"{interface}-{name}") for name in pems}


@simulated(1, **SCRAPED)
async def test_the_first_certificate_to_expire_has_gauges_and_a_log_line(
    cluster, world, tmp_path, monkeypatch
):
    monkeypatch.setattr(expiries, "CHECK_INTERVAL", 10.0)
    settings = install_certificate(world.host("c"), tmp_path, "https", days=2)
    settings |= install_certificate(world.host("c"), tmp_path, "grpc", days=100)
    await cluster.start_client(**settings)
    with capture_logs() as lines:
        await asyncio.sleep(35)
    assert [it["path"] for it in lines if "credential" in it] == [settings["tls.https.cert_file"]]
    found = await scrape(cluster, "c")
    assert found[LIFETIME, "cert_file"] == pytest.approx(2 * DAY, abs=60)
    assert found[LIFETIME, "cert_file"] == found["consul_agent_tls_cert_expiry",]
    assert found[LIFETIME, "ca_file"] > found[WARNING, "ca_file"] == 30 * DAY

    install_certificate(world.host("c"), tmp_path, "https", days=300)
    await cluster.call("c", "PUT", "/v1/agent/reload")
    assert (await scrape(cluster, "c"))[LIFETIME, "cert_file"] == pytest.approx(100 * DAY, abs=60)
    assert (LIFETIME, "cert_file") not in await scrape(cluster, "s0")


@pytest.mark.parametrize("name", ["s0", "c"])
@with_acls(1, **SCRAPED)
async def test_a_token_has_a_gauge_until_it_is_replaced(cluster, name):
    async def use(secret):
        await cluster.call(name, "PUT", "/v1/agent/token/dns", {"Token": secret}, token=ROOT)

    token = await cluster.call("s0", "PUT", "/v1/acl/token", {"ExpirationTTL": "100s"}, token=ROOT)
    await use(token["SecretID"])
    found = await keep_scraping(cluster, name)
    assert 100 > found[LIFETIME, "dns_token"] > found[WARNING, "dns_token"] == 10
    assert (await keep_scraping(cluster, name, seconds=100))[LIFETIME, "dns_token"] < 0
    await use(ROOT)
    assert (LIFETIME, "dns_token") not in await scrape(cluster, name)
    assert (LIFETIME, "dns_token") not in await keep_scraping(cluster, name)


@simulated(3, **SCRAPED | BACKUPS)
async def test_the_last_backup_is_known_after_a_restart_and_under_a_failing_leader(
    cluster, world, monkeypatch
):
    def refuse(path, **_):
        raise PermissionError(13, "read-only", str(path))

    await asyncio.sleep(10)
    first = await cluster.leader()
    saved = (await scrape(cluster, first))[SAVED]
    assert saved == pytest.approx(world.host(first).runtime.clock.wall(), abs=60)
    for name in cluster.names:
        monkeypatch.setattr(world.host(name).disk, "replacing", refuse)
    cluster.crash(first)
    second = await cluster.leader()
    await cluster.start(first)
    await asyncio.sleep(10)
    assert (await scrape(cluster, first))[SAVED] == pytest.approx(saved, abs=0.001)
    found = await scrape(cluster, second)
    assert (found[SAVED], found["lictor_snapshot_failures_total",]) == (0, 1)

    monkeypatch.undo()
    await asyncio.sleep(60)
    assert (await scrape(cluster, second))[SAVED] > saved


@simulated(1, **SCRAPED)
async def test_the_free_disk_space_has_a_gauge_and_no_schedule_has_none(cluster, world):
    world.host("s0").disk.fill(free=200 << 20)
    found = await scrape(cluster, "s0")
    assert found["lictor_agent_disk_free_bytes",] == pytest.approx(200 << 20, rel=0.01)
    assert SAVED not in found
