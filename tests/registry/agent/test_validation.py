"""What validation refuses, and in which order, as seen on Consul 1.8.7."""

from __future__ import annotations

from itertools import combinations
from typing import Any

import msgspec
import pytest
from support.mentions import Mentions

from lictor.registry.agent.validation import (
    CHECK_TYPES,
    check_type,
    validate_check,
    validate_scripts,
    validate_service,
)
from lictor.registry.errors import InvalidRequest, Refused
from lictor.registry.model.definitions import CheckDefinition, CheckRules, ServiceDefinition

PROXY: dict[str, Any] = {"Name": "x", "Kind": "connect-proxy", "Port": 1}


def service(fields: dict[str, Any]) -> ServiceDefinition:
    return msgspec.convert(fields, ServiceDefinition)


def check(fields: dict[str, Any]) -> CheckDefinition:
    return msgspec.convert(fields, CheckDefinition)


def proxy(**members: Any) -> dict[str, Any]:
    return {**PROXY, "Proxy": {"DestinationServiceName": "a", **members}}


def errors(*problems: str) -> str:
    head = f"{len(problems)} problems" if len(problems) > 1 else ""
    return " ... ".join([head, *problems])


SERVICES = [
    ({}, "Name"),
    ({"ID": "x"}, "Name"),
    ({"Name": "x", "Address": "0.0.0.0"}, "Address"),
    ({"Name": "x", "Address": "::"}, "Address"),
    ({"Name": "x", "Address": "[::]"}, "Address"),
    ({"Name": "x", "Weights": {}}, "Weights.Passing"),
    (
        {"Name": "x", "Weights": {"Passing": 1, "Warning": -1}},
        "Weights.Warning",
    ),
    (
        {"Name": "x", "Weights": {"Passing": 70000}},
        "Weights ... 65535",
    ),
    (
        {"Name": "x", "Weights": {"Passing": 1, "Warning": 70000}},
        "Weights ... 65535",
    ),
    (
        {"Name": "x", "Meta": {"bad key": "v"}},
        'Meta ... "bad key" ... letters',
    ),
    (
        {"Name": "x", "Meta": {"consul-x": "v"}},
        'Meta ... "consul-x" ... reserved',
    ),
    (
        {"Name": "x", "Meta": {"": "v"}},
        "Meta ... empty",
    ),
    (
        {"Name": "x", "Kind": "connect-proxy", "Check": {"Interval": 5}},
        errors(
            "Proxy.DestinationServiceName",
            "Port",
        ),
    ),
    (
        {**proxy(), "Connect": {"Native": True}},
        errors("Connect.Native"),
    ),
    (proxy(Upstreams=[{}]), errors("DestinationName")),
    (
        proxy(Upstreams=[{"DestinationName": "b"}]),
        errors("LocalBindPort"),
    ),
    (
        proxy(
            Upstreams=[
                {"DestinationName": "b", "LocalBindPort": 4},
                {"DestinationName": "c", "LocalBindPort": 4},
            ]
        ),
        errors('Upstreams ... "127.0.0.1:4"'),
    ),
    (
        proxy(
            Upstreams=[
                {"DestinationName": "b", "LocalBindPort": 4},
                {"DestinationName": "b", "LocalBindPort": 5},
            ]
        ),
        errors('Upstreams ... "b" twice'),
    ),
    (
        proxy(Upstreams=[{"DestinationName": "b", "DestinationType": "foo", "LocalBindPort": 4}]),
        errors('DestinationType is "foo"'),
    ),
    (
        proxy(Expose={"Paths": [{}]}),
        errors("needs a Path", "ListenerPort is 0"),
    ),
    (
        proxy(Expose={"Paths": [{"Path": "/x", "ListenerPort": 5, "LocalPathPort": 6}] * 2}),
        errors(
            "the Path ... twice",
            "ListenerPort ... twice",
        ),
    ),
    (
        proxy(Expose={"Paths": [{"Path": "/x", "ListenerPort": 5, "Protocol": "tcp"}]}),
        errors('Protocol ... "/x" ... "tcp"'),
    ),
    ({"Name": "x", "Kind": "mesh-gateway"}, errors("mesh-gateway ... Port")),
    (
        {"Name": "x", "Kind": "terminating-gateway"},
        errors("terminating-gateway ... Port"),
    ),
    (
        {
            "Name": "x",
            "Kind": "mesh-gateway",
            "Port": 1,
            "Proxy": {
                "DestinationServiceName": "a",
                "DestinationServiceID": "b",
                "LocalServiceAddress": "c",
                "LocalServicePort": 4,
                "Upstreams": [{}],
            },
        },
        errors(
            *(
                f"Proxy.{member} ... mesh-gateway"
                for member in (
                    "DestinationServiceName",
                    "DestinationServiceID",
                    "LocalServiceAddress",
                    "LocalServicePort",
                    "Upstreams",
                )
            )
        ),
    ),
    (
        {"Name": "x", "Kind": "mesh-gateway", "Port": 1, "Connect": {"SidecarService": {}}},
        errors("SidecarService ... mesh-gateway"),
    ),
    (
        {"Name": "x", "Connect": {"SidecarService": {"ID": "z"}}},
        errors("SidecarService.ID"),
    ),
    (
        {"Name": "x", "Connect": {"SidecarService": {"Connect": {"SidecarService": {}}}}},
        errors("SidecarService ... SidecarService"),
    ),
    ({"Name": "x", "Check": {"Name": "y"}}, "positive TTL"),
    ({"Name": "x", "Checks": [{}]}, "positive TTL"),
    (
        {"Name": "x", "Check": {"TTL": 5, "Status": "bogus"}},
        "Status",
    ),
    (
        {"Name": "x", "Check": {"Status": "bogus"}},
        "positive TTL",
    ),
    (
        {"Name": "x", "Meta": {"bad key": ""}, "Weights": {}, "Kind": "connect-proxy"},
        "Weights.Passing",
    ),
]


@pytest.mark.parametrize(("fields", "text"), SERVICES)
def test_a_bad_service_is_refused_and_the_field_named(fields, text):
    with pytest.raises(InvalidRequest) as caught:
        validate_service(service(fields))
    assert str(caught.value) == Mentions(text)


GOOD_SERVICES = [
    {"Name": "x_y z!", "Port": 99999},
    {"Name": "x", "Port": -1},
    {"Name": "x", "Kind": "funny"},
    {"Name": "x", "Kind": "ingress-gateway"},
    {"Name": "x", "Kind": "mesh-gateway", "Port": 1, "Connect": {"Native": True}},
    {"Name": "x", "Connect": {"Native": True, "SidecarService": {}}},
    {"Name": "x", "Check": {}},
    {"Name": "x", "Check": {"TTL": 5, "ServiceID": "other"}},
    {"Name": "x", "TaggedAddresses": {"lan": {"Address": "0.0.0.0"}}},
    proxy(Upstreams=[{"DestinationName": "*", "LocalBindPort": 4}]),
    proxy(MeshGateway={"Mode": "bogus"}),
    proxy(Expose={"Paths": [{"Path": "x", "ListenerPort": 1}]}),
]


@pytest.mark.parametrize("fields", GOOD_SERVICES)
def test_definitions_that_consul_accepts_are_accepted(fields):
    validate_service(service(fields))


INTERVAL = "positive Interval"
TTL = "positive TTL"
CHECKS = [
    ({}, "Name"),
    ({"ID": "x"}, "Name"),
    ({"Name": "c"}, TTL),
    ({"Name": "c", "Status": "passing"}, TTL),
    (
        {"Name": "c", "TTL": 5, "Interval": 5},
        "Interval and TTL",
    ),
    ({"Name": "c", "HTTP": "http://x"}, INTERVAL),
    ({"Name": "c", "TCP": "x:1"}, INTERVAL),
    ({"Name": "c", "Args": ["a"]}, INTERVAL),
    ({"Name": "c", "ScriptArgs": ["a"]}, INTERVAL),
    ({"Name": "c", "GRPC": "x:1"}, INTERVAL),
    ({"Name": "c", "HTTP": "http://x", "Interval": -5}, INTERVAL),
    ({"Name": "c", "HTTP": "http://x", "TTL": 5}, INTERVAL),
    ({"Name": "c", "Interval": 5}, TTL),
    ({"Name": "c", "DockerContainerID": "x"}, TTL),
    ({"Name": "c", "DockerContainerID": "x", "Interval": 5}, TTL),
    ({"Name": "c", "DockerContainerID": "x", "Args": ["a"]}, INTERVAL),
    (
        {"Name": "c", "AliasService": "x", "TTL": 5},
        "alias ... TTL",
    ),
    (
        {"Name": "c", "AliasNode": "a", "HTTP": "http://x", "Interval": 5},
        "alias ... Interval",
    ),
    (
        {"Name": "c", "TTL": 5, "OutputMaxSize": -1},
        "OutputMaxSize",
    ),
    ({"Name": "c", "TTL": 5, "Status": "bogus"}, 'Status is "bogus"'),
    ({"Name": "c", "TTL": -5}, TTL),
]


@pytest.mark.parametrize(("fields", "text"), CHECKS)
def test_a_bad_check_is_refused_and_the_field_named(fields, text):
    with pytest.raises(InvalidRequest) as caught:
        validate_check(check(fields))
    assert str(caught.value) == Mentions(text)


@pytest.mark.parametrize(
    ("expected", "kind"),
    [
        ({"TTL": 5}, "ttl"),
        ({"HTTP": "u", "TCP": "x:1"}, "http"),
        ({"GRPC": "x", "HTTP": "u"}, "grpc"),
        ({"TCP": "x", "UDP": "y"}, "tcp"),
        ({"UDP": "y", "Args": ["a"]}, "udp"),
        ({"AliasNode": "n", "Args": ["a"]}, "alias"),
        ({"DockerContainerID": "d", "Args": ["a"]}, "docker"),
        ({"DockerContainerID": "d", "TTL": 5}, "ttl"),
        ({"Args": ["a"], "H2PING": "x"}, "script"),
        ({"H2PING": "x", "OSService": "y"}, "h2ping"),
        ({"OSService": "y"}, "os_service"),
    ],
)
def test_the_first_matching_check_type_wins(expected, kind):
    assert check_type(msgspec.convert(expected, CheckRules)) == kind


def test_an_alias_check_may_have_an_unused_interval():
    validate_check(check({"Name": "c", "AliasService": "x", "Interval": 5}))


@pytest.mark.parametrize(
    ("local", "local_allowed", "remote_allowed", "words"),
    [
        (False, True, False, "over HTTP"),
        (True, False, False, "are off.*enable_local_script_checks"),
    ],
)
def test_script_checks_must_be_enabled(local, local_allowed, remote_allowed, words):
    rules = [CheckRules(args=("true",))]
    with pytest.raises(Refused, match=words):
        validate_scripts(
            rules, local=local, local_allowed=local_allowed, remote_allowed=remote_allowed
        )


@pytest.mark.parametrize(
    ("local", "local_allowed", "remote_allowed"), [(True, True, False), (False, False, True)]
)
def test_scripts_run_where_allowed(local, local_allowed, remote_allowed):
    validate_scripts(
        [CheckRules(args=("true",))],
        local=local,
        local_allowed=local_allowed,
        remote_allowed=remote_allowed,
    )


def test_no_type_is_named_twice():
    kinds = [kind for kind, _ in CHECK_TYPES]
    assert len(set(kinds)) == len(kinds)


TARGETS = {
    "HTTP": "http://x", "TCP": "x:1", "UDP": "x:1", "GRPC": "x:1", "H2PING": "x:1", "Args": ["a"],
    "OSService": "x", "AliasService": "x",
}  # fmt: skip


@pytest.mark.parametrize("interval", [0, 5])
def test_a_check_with_two_types_is_refused(interval):
    for pair in combinations(TARGETS.items(), 2):
        with pytest.raises(InvalidRequest):
            validate_check(check({"Name": "c", "Interval": interval, **dict(pair)}))
    validate_check(check({"Name": "c", "Interval": 5, "DockerContainerID": "d", "Args": ["a"]}))
