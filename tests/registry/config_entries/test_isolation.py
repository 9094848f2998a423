"""One entry's mistake or omission changes nothing for the others."""

import msgspec
import pytest
from support.catalog import Log

from lictor.connect.discovery import gateway_binding as binding
from lictor.connect.discovery.chain import Overrides
from lictor.connect.discovery.header_variables import for_envoy
from lictor.registry.config_entries.validation import decode_entry, read_entry
from lictor.registry.errors import Refused
from lictor.registry.model.commands.mesh import SetConfigEntry
from lictor.registry.model.format_version import for_version
from lictor.registry.model.questions.history import ListRevisions
from lictor.registry.model.questions.mesh import CompileChain, ListConfigEntries, ReadConfigEntry

DEFAULTS = "service-defaults"


def write(kind, name, **fields):
    return SetConfigEntry(read_entry(kind, {"Name": name, **fields}))


def everything_speaks(protocol):
    return write("proxy-defaults", "global", Config={"protocol": protocol})


def protocol(log, name="docs", limit=10):
    return log.value(CompileChain(name, "dc1", Overrides(), "dc1")).protocol


def test_an_omitted_protocol_follows_the_proxy_defaults():
    log = Log()
    log.commit(write(DEFAULTS, "docs", MaxInboundConnections=100))
    assert protocol(log) == "tcp"
    log.commit(everything_speaks("http"))
    assert protocol(log) == "http"
    log.commit(for_version(write(DEFAULTS, "docs"), 5))  # through an older agent
    assert protocol(log) == "http"


def test_an_omitted_protocol_of_an_earlier_release_stays_tcp_until_one_is_written():
    log = Log()
    log.commit(everything_speaks("http"), for_version(write(DEFAULTS, "docs"), 5))
    assert protocol(log) == "tcp"
    log.commit(write(DEFAULTS, "docs", MaxInboundConnections=100))
    assert protocol(log) == "tcp"
    log.commit(write(DEFAULTS, "docs", Protocol="tcp"), write(DEFAULTS, "docs"))
    assert protocol(log) == "http"


def test_clients_read_an_omitted_protocol_as_they_did():
    def reads(command):
        log = Log().with_history()
        log.commit(command)
        questions = (
            ReadConfigEntry(DEFAULTS, "docs"),
            ListConfigEntries(""),
            ListRevisions(kind=DEFAULTS, name="docs", limit=10),
        )
        return [msgspec.json.encode(log.value(each)) for each in questions]

    assert reads(write(DEFAULTS, "docs")) == reads(for_version(write(DEFAULTS, "docs"), 5))


@pytest.mark.parametrize(
    ("given", "stored"),
    [([1, 0], [1, 0]), ([0, None], [0, 1]), ([3, None], [3, 1]), ([0, 0], [1, 1]), ([0], [1])],
)
def test_a_weight_of_0_is_kept_unless_all_are_0(given, stored):
    services = [{"Name": "a"} | ({} if each is None else {"Weight": each}) for each in given]
    route = write("http-route", "r", Rules=[{"Services": services}]).entry
    assert [each.weight for each in route.rules[0].services] == stored


@pytest.mark.parametrize(
    "value",
    ["%CLIENT_IP%", "%REQ(a?b?c)%", "%REQ()%", "%HOSTNAME:3%", "%START_TIME(%n)%", "%PATH(a)%",
     "%PROTOCOL(a)%", "%" * 9000],
    ids=lambda value: value[:20],
)  # fmt: skip
def test_a_header_value_that_envoy_rejects_is_refused_in_every_kind(value):
    headers = {"Set": {"x-a": value}}
    leg = {"RequestHeaders": headers}
    listener = {"Port": 80, "Protocol": "http", "Services": [{"Name": "a", **leg}]}
    for kind, fields in {
        "http-route": {"Rules": [{"ResponseFilters": {"Headers": [headers]}}]},
        "service-router": {"Routes": [{"Destination": leg}]},
        "service-splitter": {"Splits": [{"Weight": 100, **leg}]},
        "ingress-gateway": {"Listeners": [listener]},
    }.items():
        with pytest.raises(Refused, match="x-a"):
            write(kind, "a", **fields)


def test_envoy_gets_a_stored_variable_that_it_lacks_as_text():
    assert for_envoy("%CLIENT_IP% 5% %REQ(a):2%") == "%%CLIENT_IP%% 5%% %REQ(a):2%"


def test_the_status_names_the_invalid_rule_of_a_stored_route():
    typo = {"Filters": {"Headers": [{"Set": {"x": "%CLIENT_IP%"}}]}}
    rules = [{"Services": [{"Name": "web"}], **each} for each in ({}, typo)]
    log = Log()
    stored = decode_entry("http-route", {"Name": "r", "Rules": rules})
    log.commit(everything_speaks("http"), SetConfigEntry(stored))
    (fault,) = binding.faults(log.value(ReadConfigEntry("http-route", "r")).status)
    assert "Rules[1]" in fault
    assert "%CLIENT_IP%" in fault
    assert [len(each.services) for each in binding.served(stored).rules] == [1, 0]


def test_the_status_names_a_certificate_of_the_other_kind():
    listener = {"Name": "a", "Port": 443, "TLS": {"Certificates": [{"Name": "shop"}]}}
    log = Log()
    log.commit(
        write("file-system-certificate", "shop", Certificate="/a", PrivateKey="/b"),
        write("api-gateway", "front", Listeners=[listener]),
    )
    faults = list(binding.faults(log.value(ReadConfigEntry("api-gateway", "front")).status))
    assert 'Kind = "file-system-certificate"' in faults[-1]


@pytest.mark.parametrize(
    "given", [{"TextFormat": "5% a"}, {"JSONFormat": '{"a": ["%CLIENT_IP%"]}'}]
)
def test_a_log_format_that_envoy_rejects_is_refused(given):
    with pytest.raises(Refused, match=next(iter(given))):
        write("proxy-defaults", "global", AccessLogs={"Enabled": True, **given})


def test_a_destination_that_fits_in_no_sni_is_refused():
    with pytest.raises(Refused, match="TLS"):
        write("service-resolver", "a", Redirect={"Service": "é" * 100})


def test_an_external_sni_that_no_handshake_can_carry_is_refused():
    with pytest.raises(Refused, match="ExternalSNI"):
        write("service-defaults", "a", ExternalSNI="a" * 256)
