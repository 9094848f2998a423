"""The validation and the format gate of an API gateway's filters and listener policies."""

import pytest

from lictor.registry.config_entries.validation import read_entry
from lictor.registry.errors import Refused
from lictor.registry.model.format_version import NeedsUpgrade, for_version

JWT = {"Providers": [{"Name": "staff"}]}
WEB = [{"Name": "web"}]


def route(**rule):
    return read_entry("http-route", {"Name": "shop", "Rules": [rule]})


def gateway(*listeners):
    given = [{"Port": 80, "Protocol": "http"} | each for each in listeners]
    return read_entry("api-gateway", {"Name": "front", "Listeners": given})


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("JWT", {"Providers": [{}]}),
        ("URLRewrite", {"Hostname": "*.test"}),
        ("URLRewrite", {"Hostname": "a.test\n"}),
        ("RequestRedirect", {}),
        ("RequestRedirect", {"Scheme": "ftp"}),
        ("RequestRedirect", {"Hostname": "a.test/x"}),
        ("RequestRedirect", {"Port": 65536}),
        ("RequestRedirect", {"Port": 1, "StatusCode": 304}),
        ("RequestRedirect", {"Path": {}}),
        ("RequestRedirect", {"Path": {"ReplaceFullPath": "/a\r\n"}}),
        ("RequestRedirect", {"Path": {"ReplaceFullPath": "/a"}}),
        ("CORS", {}),
        ("CORS", {"AllowOrigins": ["https://a.test/"]}),
        ("CORS", {"AllowOrigins": ["a.test"]}),
        ("CORS", {"AllowOrigins": ["https://*a.test"]}),
        ("CORS", {"AllowOrigins": ["*"], "AllowCredentials": True}),
        ("CORS", {"AllowOrigins": ["*"], "AllowHeaders": ["a b"]}),
        ("CORS", {"AllowOrigins": ["*"], "AllowMethods": ["*", "PUT"]}),
        ("RateLimit", {}),
        ("RateLimit", {"PerClient": {"RequestsMaxBurst": 1}}),
        ("RateLimit", {"RequestsPerSecond": 1, "PerClient": {"RequestsPerSecond": 1}}),
    ],
)
def test_an_invalid_filter_is_refused_by_name(name, value):
    with pytest.raises(Refused, match=rf"Rules\[0\].*{name}"):
        route(Filters={name: value}, Services=WEB)


def test_a_filter_that_would_have_no_effect_is_refused():
    with pytest.raises(Refused, match=r"Services\[0\]"):
        route(Services=[{"Name": "web", "Filters": {"JWT": JWT}}])
    with pytest.raises(Refused, match="RequestRedirect"):
        route(Filters={"RequestRedirect": {"Port": 1}, "URLRewrite": {"Path": "/"}})
    with pytest.raises(Refused, match="ReplacePrefixMatch"):
        route(
            Filters={"RequestRedirect": {"Path": {"ReplacePrefixMatch": "/"}}},
            Matches=[{"Path": {"Match": "regex", "Value": "/a"}}],
        )


@pytest.mark.parametrize(
    "listeners",
    [
        [{"Protocol": "tcp", "Override": {"JWT": JWT}}],
        [{"Default": {"JWT": {"Providers": [{}]}}}],
        [{"TrustedProxies": {}}],
        [{"TrustedProxies": {"CIDRs": ["10.0.0.1/8"]}}],
        [{"TrustedProxies": {"CIDRs": ["fe80::%eth0/64"]}}],
        [{"TrustedProxies": {"Hops": 1}}, {"Hostname": "a.test"}],
    ],
)
def test_an_invalid_listener_is_refused(listeners):
    with pytest.raises(Refused, match=r"JWT|TrustedProxies"):
        gateway(*listeners)


def test_the_segment_prefix_needs_format_version_6():
    old, new = (
        route(Matches=[{"Path": {"Match": kind, "Value": "/a"}}])
        for kind in ("prefix", "segment-prefix")
    )
    assert (for_version(old, 5), for_version(new, 6)) == (old, new)
    with pytest.raises(NeedsUpgrade, match="segment-prefix"):
        for_version(new, 5)
