"""An Envoy gets nothing that its version lacks, and what it cannot follow is reported."""

import json

import pytest
from support.mesh.authority import authority, uri
from support.mesh.worker import APP, PUBLIC, snapshot

from lictor.connect.proxycfg.snapshot import Public
from lictor.connect.xds import sidecar
from lictor.connect.xds.client import Client
from lictor.connect.xds.compiler import Compiler
from lictor.connect.xds.gateways.edge import host_routes
from lictor.connect.xds.resource import Definition, Part
from lictor.connect.xds.resources import normalization_script
from lictor.connect.xds.resources.older_envoys import LUA_REPLACEMENTS, adapted

FIRST_WITH = {
    "%PATH(": 34,
    "clearRouteCache": 34,
    "filterContext": 36,
    "virtualHost()": 36,
    "on_downstream_tls_handshake": 37,
    "chat/2": 40,
}


def parts(minor, **settings):
    public = Public(bind=PUBLIC, app=APP, protocol="http", **settings)
    client = Client(
        node_id="db", version=(1, minor), has_lictor_bootstrap=True, reports_traffic=True
    )
    given = snapshot(authority().leaf(uri("db")), public=public)
    return adapted(sidecar.parts(given, client), client.version)


@pytest.mark.parametrize("minor", range(33, 41))
def test_a_version_gets_only_what_it_has(minor):
    found = parts(minor, upgrade_types=("chat/2",))
    built = [each for part in found for each in part.build(*part.arguments)]
    text = json.dumps([each.config for each in built if isinstance(each, Definition)])
    for feature, first in FIRST_WITH.items():
        assert (feature in text) == (minor >= first), feature


@pytest.mark.parametrize(
    ("minor", "upgrade_types", "notes"), [(32, (), 1), (33, (), 0), (39, ("chat/2",), 1)]
)
def test_only_what_cannot_be_followed_is_reported(minor, upgrade_types, notes):
    compiler = Compiler()
    compiler.update(parts(minor, upgrade_types=upgrade_types))
    assert len(compiler.unsupported) == notes


def test_each_replacement_finds_its_code():
    for _, code, _ in LUA_REPLACEMENTS:
        assert normalization_script.ROUTING.count(code) == 1


def test_a_gateway_has_a_route_for_every_request():
    routes = host_routes("edge", [{"name": "a", "domains": ["a.test"], "routes": []}])
    (part,) = adapted([Part("routes", list, ([routes],))], (1, 36))
    (built,) = part.build(*part.arguments)
    hosts = built.config["virtual_hosts"]
    assert [each["domains"] for each in hosts] == [["a.test"], ["*"]]
    for host in hosts:
        assert [it["match"] for it in host["routes"]] == [{"prefix": ""}, {"connect_matcher": {}}]
