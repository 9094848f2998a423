"""Each number in the configuration reaches a subsystem as it is, or a warning names it."""

import re
from functools import cache
from operator import attrgetter

import pytest
from support.markdown import ROOT

from lictor.daemon import options
from lictor.dns.truncation import MAX_UDP_ANSWERS
from lictor.registry.agent.identity import configured_identity
from lictor.registry.cluster.autopilot import settings_of
from lictor.registry.cluster.pools import _tuned
from lictor.registry.compat import durations
from lictor.registry.config import AgentConfig, InvalidConfig, debug_config
from lictor.registry.config.keys import table
from lictor.registry.config.ranges import NUMERIC
from lictor.registry.membership.config import lan, wan
from lictor.registry.queries.blocking import MAX_WAIT
from lictor.registry.server.acl.primary_tokens import MIN_TTL

from ..config_builders import config, loaded, warned

SETTINGS = [each for each in table(AgentConfig) if each.kind in NUMERIC]
IMPLEMENTED = [each for each in SETTINGS if each.key.support == "implemented"]
ALL_FEATURES = """
data_dir = "/d" log_file = "/l" primary_datacenter = "other" ports { https = 1 }
dns_config { use_cache = true } snapshot_agent { local_storage { path = "/s" } }
limits { rpc_rate = 1 kv_max_value_size = 1 request_limits { mode = "enforcing" } }
gossip_lan { probe_interval = "1m" } gossip_wan { probe_interval = "1m" }
acl { enabled = true } recursors = ["127.0.0.1"]
"""
FOR_CLIENTS = {"advertise_reconnect_timeout", "limits.rpc_rate", "limits.rpc_max_burst"}
LARGE = {"cache.max_bytes": 2**20, "ports.sidecar_max_port": 30000, "ports.expose_max_port": 30000}


def load(setting, number):
    value = {"duration": f"{number}s", "durations": {"*": f"{number}s"}}.get(setting.kind, number)
    return loaded(ALL_FEATURES, server=setting.path not in FOR_CLIENTS, **{setting.path: value})


def is_named(setting, found):
    return any(setting.path in each and "no effect" in each for each in found.warnings)


def subsystem_options(found):
    return (
        found.listeners,
        configured_identity(found, node_id=""),
        options.raft_config(found, ""),
        options.http_config(found, "", None),
        options.dns_options(found),
        options.schedule(found),
        options.history_retention(found),
        options.quota_settings(found),
        options.rate_limits(found),
        settings_of(found.autopilot),
        _tuned(lan(), found, found.gossip_lan, found.reconnect_timeout),
        _tuned(wan(), found, found.gossip_wan, found.reconnect_timeout_wan),
    )


@cache
def read_directly():
    """The settings that the agent's code takes from the configuration, without options."""
    files = [*ROOT.glob("src/lictor/daemon/*.py"), *ROOT.glob("registry/cluster/*.py")]
    text = "".join(each.read_text("utf-8") for each in files if each.name != "options.py")
    return {*re.findall(r"config\.([\w.]+)", text), *re.findall(r"=(acl\.\w+)", text)}


def test_two_neighbouring_values_differ_for_a_subsystem():
    for setting in IMPLEMENTED:
        low = LARGE.get(setting.path, 6)
        first, second = load(setting, low), load(setting, low + 1)
        assert not is_named(setting, first), setting.path
        assert first.config != second.config, setting.path
        one, other = subsystem_options(first.config), subsystem_options(second.config)
        assert one == subsystem_options(first.config)
        assert one != other or setting.path in read_directly(), setting.path


def test_an_ignored_setting_is_named_and_not_read():
    for setting in SETTINGS:
        if setting.key.support == "ignored":
            assert any(setting.path in each for each in load(setting, 6).warnings), setting.path
            assert setting.path not in read_directly()


@pytest.mark.parametrize("number", [-1, 0, 2**32])
def test_an_extreme_value_is_kept_named_or_refused(number):
    for setting in IMPLEMENTED:
        try:
            found = load(setting, number)
        except InvalidConfig:
            continue
        subsystem_options(found.config)
        value = attrgetter(setting.path)(found.config)
        is_off = setting.path.startswith("ports.") and value == -1
        assert value in (number, {"*": number}) or is_off or is_named(setting, found), setting.path


@pytest.mark.parametrize(
    ("path", "given", "name", "used"),
    [
        ("gossip_lan.probe_interval", "0s", "GossipLANProbeInterval", "1s"),
        ("gossip_lan.probe_timeout", "3s", "GossipLANProbeTimeout", "1s"),
        ("retry_interval", "0s", "RetryJoinIntervalLAN", "30s"),
        ("limits.rpc_handshake_timeout", "0s", "RPCHandshakeTimeout", "5s"),
        ("limits.txn_max_req_len", 10, "TxnMaxReqLen", 524_288),
        ("raft_trailing_logs", -1, "RaftTrailingLogs", 10_240),
        ("max_query_time", "1h", "MaxQueryTime", durations.format(MAX_WAIT)),
        ("dns_config.udp_answer_limit", 20, "DNSUDPAnswerLimit", MAX_UDP_ANSWERS),
        ("dns_config.service_ttl", {"*": "500ms"}, "DNSServiceTTL", {"*": "0s"}),
    ],
)
def test_the_value_in_use_is_reported(path, given, name, used):
    found = loaded(data_dir="/d", server=True, **{path: given})
    assert [path in each for each in found.warnings] == [True]
    assert debug_config(found.config)[name] == used


@pytest.mark.parametrize("dev", [False, True])
def test_raft_has_the_reported_timing(dev):
    for multiplier, timeout in enumerate([0.5] * 5 + [1, 2, 3, 4, 5], start=1):
        found = loaded(data_dir="/d", dev=dev, **{"performance.raft_multiplier": multiplier})
        raft, shown = options.raft_config(found.config, ""), debug_config(found.config)
        lease = durations.parse(shown["ConsulRaftLeaderLeaseTimeout"])
        assert raft.election_timeout == durations.parse(shown["ConsulRaftElectionTimeout"])
        assert raft.election_timeout == timeout
        assert raft.election_timeout * raft.lease_fraction == pytest.approx(lease) == 0.45
        assert durations.parse(shown["RPCHoldTimeout"]) > 2 * timeout
        assert len(found.warnings) == (multiplier < 5)


def test_a_token_ttl_below_the_minimum_is_named():
    found = loaded(ALL_FEATURES, server=True, **{"acl.token_ttl": "500ms"})
    assert found.config.acl.token_ttl == MIN_TTL
    assert "acl.token_ttl" in str(found.warnings)


def test_a_hold_that_is_shorter_than_an_election_is_kept_with_a_warning():
    text = 'performance { raft_multiplier = 10 rpc_hold_timeout = "7s" }'
    assert config(text).performance.rpc_hold_timeout == 7
    assert "rpc_hold_timeout" in warned(text)[0]
