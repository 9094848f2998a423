"""The arguments of ``builtin/ext-authz`` that Envoy could not use."""

import pytest
from msgspec import convert

from lictor.connect.discovery.config_entries import EnvoyExtension
from lictor.connect.xds.resources import extensions


def built(service, timeout):
    target = {"URI": "127.0.0.1:9191", "Timeout": timeout}
    given = {"Name": "builtin/ext-authz", "Arguments": {"Config": {service: {"Target": target}}}}
    return extensions.build([convert(given, EnvoyExtension)], "connect-proxy", {})


@pytest.mark.parametrize("service", ["GrpcService", "HttpService"])
@pytest.mark.parametrize(
    ("timeout", "is_closed", "is_reported"),
    [("", False, False), ("2s", False, False), ("2 s", False, True), ("-1ns", True, True)],
)
def test_a_negative_timeout_denies_and_a_malformed_one_is_reported(
    service, timeout, is_closed, is_reported
):
    found = built(service, timeout)
    assert bool(found.inbound.closed) == is_closed
    assert bool(found.inbound.http) != is_closed
    assert any("Timeout" in each for each in found.unsupported) == is_reported
