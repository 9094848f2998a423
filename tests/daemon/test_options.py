"""The options that subsystems get from the configuration."""

import platform

import pytest

from lictor.daemon.options import dns_options, names, recursors
from lictor.registry.config import AgentConfig, InvalidConfig
from lictor.registry.config.sections import Telemetry


def test_recursors_must_have_addresses():
    good = ("10.0.0.1", "10.0.0.1:5353", "::1", "[::1]:53")
    assert recursors(AgentConfig(recursors=good)) == good
    for wrong in ("dns.example:53", "10.0.0.1:0", "10.0.0.1:x", ""):
        with pytest.raises(InvalidConfig, match=f"recursors.*{wrong}"):
            recursors(AgentConfig(recursors=("10.0.0.1", wrong)))


def test_dns_options_carry_wan_address_translation():
    assert not dns_options(AgentConfig()).translate_wan_addrs
    assert dns_options(AgentConfig(translate_wan_addrs=True)).translate_wan_addrs


@pytest.mark.parametrize(
    ("fields", "shown"),
    [
        ({}, True),
        ({"prometheus_retention_time": 60.0}, True),
        ({"statsd_address": "127.0.0.1:8125"}, True),
        ({"prometheus_retention_time": 60.0, "disable_hostname": True}, False),
    ],
)
def test_gauges_include_the_host_name_unless_that_is_disabled(fields, shown):
    host = f"{platform.node()}." if shown else ""
    config = AgentConfig(telemetry=Telemetry(**fields))
    assert names(config).gauge("raft.applied_index") == f"consul.{host}raft.applied_index"
