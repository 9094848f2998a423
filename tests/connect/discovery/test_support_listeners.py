"""Listener and JWT settings that the built-in proxy lacks are named when they are written."""

import pytest

from lictor.connect.discovery import support
from lictor.registry.config_entries.validation import kind_of, read_entry

PLUGIN = {"TLSCertificates": {"CaCertificateProviderInstance": {"InstanceName": "x"}}}
REMOTE = {"Remote": {"URI": "https://login.example.com", "JWKSCluster": PLUGIN}}


@pytest.mark.parametrize(
    ("entry", "named"),
    [
        ({"Kind": "mesh", "TLS": {"Incoming": {"TLSMaxVersion": "TLSv1_1"}}}, "TLSMaxVersion"),
        ({"Kind": "proxy-defaults", "Expose": {"Paths": [{"Protocol": "http2"}]}}, "http2"),
        ({"Kind": "jwt-provider", "Name": "a", "JSONWebKeySet": REMOTE}, "ProviderInstance"),
    ],
)
def test_an_unsupported_listener_setting_is_named(entry, named):
    (warning,) = support.warnings(support.in_entry(read_entry(*kind_of(entry))))
    assert named in warning
