"""Content hashes, as Consul 1.8.7 made them of the same services."""

import msgspec
import pytest

from lictor.registry.agent.content_hash import MAX_SIZE, fingerprint
from lictor.registry.agent.responses import AgentService

ADDRESS = {"Address": "1.2.3.4", "Port": 5}
PLAIN = {
    "ID": "a",
    "Service": "a",
    "Tags": [],
    "Meta": {},
    "Port": 0,
    "Address": "",
    "Weights": {"Passing": 1, "Warning": 1},
    "EnableTagOverride": False,
}
UPSTREAMS = [
    {"DestinationType": "service", "DestinationName": "u", "LocalBindPort": 9}
    | {"Config": {"p": "http"}, "MeshGateway": {"Mode": "local"}},
    {"DestinationType": "prepared_query", "DestinationName": "v", "Datacenter": "dc1"}
    | {"LocalBindPort": 10, "LocalBindAddress": "127.0.0.2", "MeshGateway": {}},
]
PATH = {"Path": "/x", "LocalPathPort": 1, "ListenerPort": 2, "Protocol": "http"}
PROXY = {
    "DestinationServiceName": "w",
    "DestinationServiceID": "w1",
    "LocalServiceAddress": "127.0.0.1",
    "LocalServicePort": 80,
    "Config": {"a": 1, "b": 1.5, "c": "x", "d": True, "e": [1, "2", None], "f": {"g": 1}},
    "Upstreams": UPSTREAMS,
    "MeshGateway": {"Mode": "remote"},
    "Expose": {"Paths": [PATH | {"ParsedFromCheck": False}]},
}


@pytest.mark.parametrize(
    ("expected_text", "expected"),
    [
        ({}, "d9520ded3001b3c4"),
        ({"ID": "foo", "Service": "foo", "Tags": ["bar", "baz"], "Port": 8000}, "6b13684bfe179e67"),
        (
            {"Tags": ["é", "b"], "Meta": {"x": "y", "z": ""}, "Port": 5, "Address": "1.2.3.4"}
            | {"TaggedAddresses": {"lan_ipv4": ADDRESS, "wan_ipv4": ADDRESS}}
            | {"Weights": {"Passing": 3, "Warning": 0}, "EnableTagOverride": True},
            "f43edc19f5426efa",
        ),
        ({"Connect": {"Native": True}}, "529d23323da93606"),
        ({"Kind": "connect-proxy", "Port": 3, "Proxy": PROXY}, "d2ddbace7183fb96"),
    ],
)
def test_a_service_has_consuls_hash(expected_text, expected):
    assert fingerprint(msgspec.convert(PLAIN | expected_text, AgentService)) == expected


def test_a_very_large_service_is_hashed_in_no_time(monkeypatch):
    monkeypatch.setattr("lictor.registry.agent.content_hash.struct_hash", None)
    large = [msgspec.convert(PLAIN | {"Tags": [end * MAX_SIZE]}, AgentService) for end in "aab"]
    first, same, other = map(fingerprint, large)
    assert first == same != other
