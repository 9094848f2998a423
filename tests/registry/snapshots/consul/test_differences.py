"""Records of a Consul snapshot that are imported whole, but behave differently."""

from pathlib import Path

import pytest
from support.consul_snapshots import (
    AUTH_METHOD,
    CHECK,
    INDEXES,
    KEY,
    NODE,
    POLICY,
    SERVICE,
    entry,
    named,
    read,
    record,
)

from lictor.connect.discovery.route_order import shadowed_rules
from lictor.registry.config_entries.validation import read_entry
from lictor.registry.snapshots.consul.deviations import DEVIATIONS
from lictor.registry.snapshots.consul.differences import differences
from lictor.registry.snapshots.consul.interruptions import interruptions

HTTP = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}
LISTENER = {"Name": "l", "Port": 80, "Protocol": "http"}
GATEWAY = {"Kind": "api-gateway", "Name": "gw", "Listeners": [LISTENER]}
ALLOWED = {"Kind": "mesh", "AllowEnablingPermissiveMutualTLS": True}
PERMISSIVE = {"MutualTLSMode": "permissive"}
WASM = {"Name": "builtin/wasm"}
CANARY = {"Headers": [{"Match": "exact", "Name": "canary", "Value": "1"}]}


def found(*given):
    losses, state = read(*(entry(each) if isinstance(each, dict) else each for each in given))
    assert not losses
    return named(differences(state))


def sidecar(**proxy):
    target = {"DestinationServiceName": "db", "DestinationServiceID": "db1"}
    fields = {"Kind": "connect-proxy", "ID": "p", "Service": "db-proxy"}
    fields |= {"Proxy": SERVICE["Proxy"] | target | proxy, "Weights": {"Passing": 1, "Warning": 1}}
    return record(0, NODE | {"Service": SERVICE | fields})


def path(text):
    kind, value = text.split()
    return {"Path": {"Match": kind, "Value": value}}


def route(*matches, name="r", **more):
    rules = [
        {"Matches": [match], "Services": [{"Name": f"{name}{number}"}]}
        for number, match in enumerate(matches)
    ]
    return {"Kind": "http-route", "Name": name, "Parents": [{"Name": "gw"}], "Rules": rules, **more}


@pytest.mark.parametrize(
    ("settings", "others", "widens"),
    [
        ({"Protocol": "http"}, [HTTP], []),
        ({}, [HTTP], [False]),
        (PERMISSIVE, [ALLOWED], [True]),
        (PERMISSIVE | {"Mode": "transparent"}, [ALLOWED, sidecar()], []),
        (PERMISSIVE | {"Mode": "transparent"}, [ALLOWED, sidecar(Mode="direct")], [True]),
        (PERMISSIVE, [], [False]),
        ({"EnvoyExtensions": [WASM]}, [], [True]),
        ({"EnvoyExtensions": [WASM | {"Arguments": {"ProxyType": "api-gateway"}}]}, [], [True]),
        ({"EnvoyExtensions": [WASM | {"Required": True}]}, [], [False]),
        ({"ExternalSNI": "db.test"}, [], [False]),
    ],
)
def test_service_defaults(settings, others, widens):
    defaults = {"Kind": "service-defaults", "Name": "db", **settings}
    assert found(defaults, *others) == dict(
        zip(["config entry service-defaults/db"], widens, strict=False)
    )


def test_permissive_proxy_defaults_open_every_direct_sidecar():
    shared = HTTP | PERMISSIVE | {"Mode": "transparent"}
    assert not found(shared, ALLOWED, sidecar())
    assert found(shared, ALLOWED, sidecar(Mode="direct")) == {
        "config entry proxy-defaults/global": True
    }


@pytest.mark.parametrize(
    ("first", "second", "differs"),
    [
        (path("prefix /admin"), path("regex /.*"), True),
        (path("prefix /admin"), path("regex /b?.*"), True),
        (path("prefix /admin"), path("regex /b.*"), False),
        (path("prefix /admin"), path("prefix /"), False),
        (path("prefix /"), path("regex /a.*"), False),
        (path("regex /a.*"), path("regex /admin.*"), True),
        (path("regex /[a-z]+"), path("exact /a"), True),
        (path("regex /[0-9]+"), path("exact /a"), False),
        (path("prefix /a"), path("exact /a"), True),
        (CANARY, {"Method": "GET"}, True),
        (path("prefix /admin") | {"Method": "PUT"}, path("regex /.*") | {"Method": "GET"}, False),
    ],
)
def test_rules_whose_order_changes_are_named(first, second, differs):
    assert any(found(HTTP, GATEWAY, route(first, second)).values()) == differs
    assert any(found(HTTP, GATEWAY, route(first), route(second, name="s")).values()) == differs
    apart = route(first, Hostnames=["a.test"]), route(second, name="s", Hostnames=["b.test"])
    assert not found(HTTP, GATEWAY, *apart)


def test_weights_claims_and_wildcards_of_routes():
    services = [{"Name": "a", "Weight": 0}, {"Name": "b", "Weight": 1}]
    split = route(name="split", Rules=[{"Services": services}], Hostnames=["a.test"])
    jwt = {"Providers": [{"Name": "idp", "VerifyClaims": [{"Path": ["scope"], "Value": "a"}]}]}
    scoped = route(name="scoped", Rules=[{"Filters": {"JWT": jwt}, "Services": services[1:]}])
    assert found(HTTP, GATEWAY, split, scoped) == {
        "config entry http-route/split": False,
        "config entry http-route/scoped": True,
        "config entry api-gateway/gw": False,
    }


@pytest.mark.parametrize(("level", "widens"), [("write", []), ("WRITE", [True]), ("Deny", [False])])
def test_acl_levels_in_capitals(level, widens):
    policy = POLICY | {"Rules": f'key "READ" {{ policy = "{level}" }}'}
    assert list(found(record(19, policy)).values()) == widens


def test_registrations_are_named_by_service():
    weighted = record(0, NODE | {"Service": SERVICE})
    assert found(weighted, sidecar(EnvoyExtensions=[WASM])) == {
        "service db": False,
        "service db-proxy": True,
    }


def test_a_restore_interrupts_the_nodes_of_agents_only():
    session = {"ID": "s", "Name": "", "Node": "Ext", "LockDelay": 0, "Behavior": "release"}
    records = [
        record(0, NODE | {"Service": SERVICE}),
        record(0, NODE | {"Check": CHECK | {"CheckID": "_service_maintenance:db1"}}),
        record(3, session | {"TTL": "", **INDEXES}),
        record(2, KEY | {"Session": "s"}),
    ]
    assert not list(interruptions(read(*records)[1]))
    agent = record(0, NODE | {"Check": CHECK | {"CheckID": "serfHealth", "ServiceID": ""}})
    ended = named(interruptions(read(*records, agent)[1]))
    assert list(ended) == ["node Ext", "maintenance mode Ext/db1", "lock b/c"]


@pytest.mark.parametrize(
    ("first", "second", "count"),
    [
        (path("prefix /admin"), path("regex /.*"), 1),
        (path("regex /a.*"), path("regex /admin/[0-9]+"), 1),
        (path("exact /a"), path("exact /a"), 1),
        (path("prefix /admin"), path("prefix /"), 0),
        (path("prefix /admin"), path("segment-prefix /admin"), 0),
        (path("prefix /admin"), path("regex /[a-z]+"), 0),
        (path("prefix /admin"), path("regex /.*") | CANARY, 0),
    ],
)
def test_a_shadowed_rule_is_warned_of(first, second, count):
    body = {name: value for name, value in route(first, second).items() if name != "Kind"}
    assert len(shadowed_rules(read_entry("http-route", body))) == count


@pytest.mark.parametrize(
    ("config", "is_named"),
    [
        ({"OIDCDiscoveryURL": "https://id.example"}, True),
        ({"oidcdiscoveryurl": "https://id.example", "BoundAudiences": []}, True),
        ({"OIDCDiscoveryURL": "https://id.example", "BoundAudiences": ["lictor"]}, False),
        ({"JWKSURL": "https://id.example/keys"}, False),
    ],
)
def test_an_oidc_method_without_an_audience_is_imported_and_named(config, is_named):
    assert bool(found(record(27, AUTH_METHOD | {"Config": config}))) == is_named


def test_the_manual_has_the_table_that_the_report_uses():
    page = (Path(__file__).parents[4] / "docs/reference/deviations.md").read_text()
    section = page.partition("## Imported settings")[2].partition("\n## ")[0]
    assert [line for line in section.splitlines() if line.startswith("| ")][1:] == [
        f"| {it.setting} | {it.consul} | {it.lictor} | {'yes' if it.widens_access else 'no'} |"
        for it in DEVIATIONS
    ]
