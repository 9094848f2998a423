"""Consul's monitoring works on an agent: Prometheus, the shapes of metrics, the request log."""

from __future__ import annotations

import json
from contextlib import closing
from http.client import HTTPConnection

import dnslib
import pytest
from prometheus_client.parser import text_string_to_metric_families
from support import processes
from support.polling import SECONDS, wait_for
from support.prometheus import scraping

SECRET = "8f2c0b1e-5a5e-4d0c-9d57-2f0f6c1f7a11"
SETTINGS = (
    '-hcl=telemetry { prometheus_retention_time = "60s" disable_hostname = true }',
    f'-hcl=acl {{ enabled = true default_policy = "allow" tokens {{ master = "{SECRET}" }} }}',
)
TOKEN = {"X-Consul-Token": SECRET}

TIMERS = """
    raft_commitTime raft_leader_dispatchLog kvs_apply txn_apply catalog_register catalog_deregister
    dns_domain_query dns_ptr_query acl_ResolveToken
""".split()  # noqa: SIM905
"""What :func:`use` moves, in Consul too."""
COUNTERS = ["raft_apply", "raft_state_leader", "raft_state_candidate", "serf_member_join"]
OTHERS = """
    acl_apply acl_apply_count raft_leader_lastContact autopilot_healthy serf_member_flap
    serf_member_update serf_member_left serf_member_failed serf_events serf_msgs_sent
    serf_msgs_received serf_queue_Event serf_queue_Intent serf_queue_Query
    serf_coordinate_adjustment_ms memberlist_degraded_probe memberlist_degraded_timeout
    memberlist_gossip memberlist_health_score memberlist_msg_alive memberlist_msg_dead
    memberlist_msg_suspect memberlist_probeNode memberlist_pushPullNode memberlist_tcp_accept
    memberlist_tcp_connect memberlist_tcp_sent memberlist_udp_received memberlist_udp_sent
""".split()  # noqa: SIM905
"""The other names of HashiCorp's dashboard for servers, and of Datadog's check."""


def use(agent):
    node = {"Node": "x", "Address": "127.0.0.9"}
    for path, body in (
        ("kv/a", 1),
        ("txn", [{"KV": {"Verb": "set", "Key": "b"}}]),
        ("catalog/register", node),
        ("catalog/deregister", {"Node": "x"}),
        ("acl/policy", {"Name": "p"}),
    ):
        assert agent.request("PUT", f"/v1/{path}", json.dumps(body), TOKEN).status == 200
    for name, kind in (("consul.service.consul", "A"), ("1.0.0.127.in-addr.arpa", "PTR")):
        dnslib.DNSRecord.question(name, kind).send(agent.host, agent.ports.dns, timeout=SECONDS)


def started(agent):
    agent.start()
    try:
        path = "/v1/acl/token/self"
        wait_for("ACLs", lambda: agent.request("GET", path, None, TOKEN).status == 200)
        use(agent)
        yield agent
    finally:
        agent.kill()


@pytest.fixture(scope="module")
def ours(tmp_path_factory):
    yield from started(processes.lictor(tmp_path_factory.mktemp("ours"), arguments=SETTINGS))


@pytest.fixture
def theirs(tmp_path):
    yield from started(processes.consul(tmp_path, arguments=SETTINGS))


@pytest.fixture
def query(ours, tmp_path):
    """Asks a Prometheus that scrapes ``ours``."""
    with scraping(tmp_path, ours) as ask:
        yield ask


@pytest.mark.needs_prometheus
def test_prometheus_has_the_series_of_consuls_dashboards(query):
    series = wait_for("a scrape", lambda: query('{__name__=~"(consul|process)_.+"}'), interval=0.2)
    values = {each["metric"]["__name__"]: float(each["value"][1]) for each in series}
    assert {f"consul_{name}" for name in (*TIMERS, *OTHERS)} <= values.keys()
    moved = [*COUNTERS, *(f"{name}_{part}" for name in TIMERS for part in ("sum", "count"))]
    assert [name for name in (*moved, "acl_apply_count") if not values[f"consul_{name}"] > 0] == []
    for name in ("cpu_seconds_total", "resident_memory_bytes", "open_fds", "start_time_seconds"):
        assert values[f"process_{name}"] > 0


def shapes(agent):
    """The type and the series of each family, and the mean of each summary."""
    text = agent.request("GET", "/v1/agent/metrics?format=prometheus").text
    families = [each for each in text_string_to_metric_families(text) if "consul_" in each.name]
    found, means = {}, {}
    for family in families:
        series = {(it.name, *sorted(it.labels), it.labels.get("quantile")) for it in family.samples}
        found[family.name.removeprefix("consul_")] = (family.type, series)
        if family.type == "summary" and family.samples[-1].value:
            means[family.name] = family.samples[-2].value / family.samples[-1].value
    return found, means


@pytest.mark.needs_consul
def test_metrics_have_consuls_types_labels_and_units(ours, theirs):
    (found, means), (expected, their_means) = shapes(ours), shapes(theirs)
    shared = found.keys() & expected.keys()
    assert shared >= {*TIMERS, *COUNTERS}
    assert {name: found[name] for name in shared} == {name: expected[name] for name in shared}
    for each in (means, their_means):  # a write that waits for a disk, in milliseconds
        assert 0.02 < each["consul_kvs_apply"] < 20_000


def test_the_monitor_shows_requests_whatever_the_agents_level(ours):
    with closing(HTTPConnection(ours.address, timeout=SECONDS)) as monitor:
        monitor.request("GET", "/v1/agent/monitor?loglevel=debug&logjson", headers=TOKEN)
        stream = monitor.getresponse()
        ours.request("GET", f"/v1/kv/a?token={SECRET}")
        lines = (json.loads(stream.readline()) for _ in range(100))
        line = next(each for each in lines if each.get("url", "").startswith("/v1/kv"))
    assert (line["method"], line["url"], line["status"]) == ("GET", "/v1/kv/a?token=<hidden>", 200)
    assert line["from"].startswith("127.0.0.1:")
    assert line["latency"].endswith("s")
    assert "/v1/kv" not in ours.log()
