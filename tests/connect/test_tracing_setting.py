"""``Tracing`` is validated when it is written, and Envoy gets it unless it cannot apply it."""

import pytest
from support.mesh.authority import authority, uri
from support.mesh.worker import APP, PUBLIC, snapshot

from lictor.connect.proxycfg.snapshot import Public
from lictor.connect.records import Expose, ExposePath
from lictor.connect.xds import sidecar
from lictor.connect.xds.client import Client
from lictor.connect.xds.resource import LISTENER, Definition, Unsupported
from lictor.registry.config_entries.validation import read_entry
from lictor.registry.errors import Refused
from lictor.registry.model.format_version import NeedsUpgrade, for_version


def entry(**fields):
    tracing = {"Endpoint": "http://otel.test"} | fields
    return read_entry("proxy-defaults", {"Name": "global", "Tracing": tracing})


@pytest.mark.parametrize(
    ("endpoint", "url", "address"),
    [
        ("http://otel.test/", "http://otel.test/v1/traces", ("otel.test", 80)),
        ("http://[::1]:4318", "http://[::1]:4318/v1/traces", ("::1", 4318)),
        ("https://otel.test/spans", "https://otel.test/spans", ("otel.test", 443)),
    ],
)
def test_an_endpoint_has_a_default_port_and_path(endpoint, url, address):
    tracing = entry(Endpoint=endpoint).tracing
    assert (tracing.url, tracing.address) == (url, address)


@pytest.mark.parametrize(
    "fields",
    [
        *({"Endpoint": each} for each in ("", "otel.test:4318", "grpc://a", "http://", "http://[")),
        *({"Endpoint": f"http://a{it}"} for it in (":0", ":99999", ":secret@b", "/?secret", "\n")),
        {"Endpoint": "http://[::1]x"},
        {"Endpoint": "http://127.1"},
        *({"SamplePercent": each} for each in (-1, 101, 1e-9, float("nan"))),
        {"CAFile": "/ca.pem"},
        {"CAFile": "ca.pem", "Endpoint": "https://a"},
    ],
    ids=str,
)
def test_an_invalid_setting_is_refused(fields):
    with pytest.raises(Refused, match=next(iter(fields))) as refusal:
        entry(**fields)
    assert "secret" not in str(refusal.value)


def test_it_needs_upgraded_servers():
    with pytest.raises(NeedsUpgrade):
        for_version(entry(), 9)


@pytest.mark.parametrize(
    ("config", "is_recent", "applies"),
    [
        ({}, True, True),
        ({}, False, False),
        ({"envoy_tracing_json": "{}"}, True, False),
        ({"envoy_listener_tracing_json": '{"verbose": true}'}, True, False),
    ],
)
def test_envoy_traces_all_but_exposed_paths_or_reports_why_not(config, is_recent, applies):
    given = snapshot(
        authority().leaf(uri("db")),
        public=Public(bind=PUBLIC, app=APP, protocol="http"),
        expose=Expose(paths=(ExposePath(path="/up", listener_port=1, local_path_port=2),)),
        tracing=entry().tracing,
        config=config,
    )
    parts = sidecar.parts(given, Client(node_id="db", formats_tags=is_recent))
    built = [each for part in parts for each in part.build(*part.arguments)]
    listeners = [it for it in built if isinstance(it, Definition) and it.type_url == LISTENER]
    traced = {it.name.split("_")[0]: "OpenTelemetry" in str(it.config) for it in listeners}
    assert (traced["public"], traced["exposed"]) == (applies, False)
    assert any(isinstance(each, Unsupported) for each in built) != applies
