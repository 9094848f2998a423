"""What the agent shows of its definitions and URLs has no credential."""

from __future__ import annotations

import json

import pytest

from lictor.registry.config.debug import debug_config
from lictor.registry.model.redaction import shown_url, shown_webhook

from ..config_builders import config

URL = "https://SECRET:SECRET@db.example:8443/health?key=SECRET&sig=SECRET"
CHECKS = [
    {"name": "a", "interval": "1s", "http": URL, "header": {"X-Any": ["SECRET"]}, "body": "SECRET"},
    {"name": "b", "interval": "1s", "args": ["/bin/check", "-p", "SECRET"]},
]
PROXY = {
    "config": {"envoy_tracing_json": "SECRET"},
    "upstreams": [{"destination_name": "db", "local_bind_port": 1, "config": {"a": "SECRET"}}],
}
WEBHOOK = {"path": "https://SECRET@hooks.example/SECRET?a=SECRET", "header": {"A": ["SECRET"]}}


@pytest.mark.parametrize(
    "settings",
    [
        {"checks": CHECKS},
        {"service": {"name": "web", "checks": CHECKS}},
        {"service": {"name": "web", "check": CHECKS[0]}},
        {"service": {"name": "w", "connect": {"sidecar_service": {"checks": CHECKS}}}},
        {"service": {"name": "w", "connect": {"sidecar_service": {"proxy": PROXY}}}},
        {"watches": [{"type": "nodes", "handler_type": "http", "http_handler_config": WEBHOOK}]},
        {"watches": [{"type": "nodes", "args": ["/bin/notify", "SECRET"]}]},
        {"watches": [{"type": "nodes", "args": ["notify -p SECRET"]}]},
        {"watches": [{"type": "nodes", "args": ["KEY=SECRET", "notify"]}]},
        {"watches": [{"type": "nodes", "Handler": "KEY=SECRET notify"}]},
        {"config_entries": {"bootstrap": [{"Kind": "inline-certificate", "PrivateKey": "SECRET"}]}},
        {"telemetry": {"circonus_submission_url": "https://trap.example/check/SECRET"}},
    ],
)
def test_the_shown_configuration_has_no_credential(settings):
    assert "SECRET" not in json.dumps(debug_config(config(json.dumps(settings))))


def test_the_shown_checks_can_still_be_told_apart():
    http, script = debug_config(config(json.dumps({"checks": CHECKS})))["Checks"]
    assert (http["Name"], "db.example:8443/health" in http["HTTP"]) == ("a", True)
    assert "/bin/check" in str(script)


@pytest.mark.parametrize(
    "url",
    ["", "http://a", "http://a:80/@me", "http://[::1]:80/a@b", "http://:80/x", "a:80/b@c"],
)
def test_a_url_without_credentials_is_shown_whole(url):
    assert shown_url(url) == url


@pytest.mark.parametrize("mark", ["?", "?a=1&", "#", "?a=1#"])
@pytest.mark.parametrize("parameter", ["SECRET", "SECRET=", "SECRET==", "k=SECRET", "k=SECRET=="])
def test_no_parameter_is_shown_that_may_be_a_key(mark, parameter):
    shown = shown_url(f"http://a/health{mark}{parameter}&last=1")
    assert ("SECRET" in shown, shown_url(shown)) == (False, shown)
    assert shown.startswith("http://a/health")


@pytest.mark.parametrize("start", ["http://", "HTTPS://", "//", "", " http://", "\thttp://"])
@pytest.mark.parametrize("password", ["SECRET", *(f"SECRET{each}SECRET" for each in "@:/?#% \n")])
def test_no_password_is_shown_even_in_a_malformed_url(start, password):
    for show in (shown_url, shown_webhook):
        shown = show(f"{start}user:{password}@db.example/health?token=SECRET")
        assert "SECRET" not in shown
        assert "db.example" in shown
