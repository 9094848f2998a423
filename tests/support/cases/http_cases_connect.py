"""The mesh's authority, intentions and sidecars: what is asked of both agents."""

from __future__ import annotations

import json
from typing import Any

from lictor.connect.ca.certificates import make_key
from support.differential import Step, Story

CA = "/v1/connect/ca/configuration"
LEAF = "/v1/agent/connect/ca/leaf"
AUTHORIZE = "/v1/agent/connect/authorize"
INTENTIONS = "/v1/connect/intentions"
FREE = "each agent's log has entries of its own between these"


def _put(body: Any, differs: str = "") -> Step:
    payload = body if isinstance(body, bytes) else json.dumps(body).encode()
    return Step("PUT", CA, payload, differs=differs)


def _consul(differs: str = "", **config: Any) -> Step:
    return _put({"Provider": "consul", "Config": config}, differs)


def _post(path: str, body: Any, keep: str = "") -> Step:
    payload = body if isinstance(body, bytes) else json.dumps(body).encode()
    return Step("POST", path, payload, keep=keep)


GET_CA = Step("GET", CA)

AUTHORITY = [
    Story(
        "the authority's configuration and what is wrong with it",
        (
            GET_CA,
            _put({}),
            _put({"Provider": "nope"}),
            _put({"Provider": "consul"}),
            GET_CA,
            _consul(LeafCertTTL="30m"),
            _consul(LeafCertTTL="9000h"),
            _consul(LeafCertTTL="72h", IntermediateCertTTL="100h"),
            _consul(LeafCertTTL="1h", IntermediateCertTTL="2h"),
            _consul(LeafCertTTL="xx"),
            _consul(LeafCertTTL=True),
            _consul(LeafCertTTL=7_200_000_000_000),
            GET_CA,
            _consul(PrivateKeyType="dsa"),
            _consul(PrivateKeyType="ec", PrivateKeyBits=123),
            _consul(PrivateKeyType="rsa", PrivateKeyBits=1024),
            _consul(PrivateKeyType="rsa"),
            _consul(PrivateKeyBits="x"),
            _consul(PrivateKeyBits="256"),
            _consul(CSRMaxPerSecond="x"),
            _consul(CSRMaxPerSecond=-1),
            _consul("Consul prints the key that it could not read", PrivateKey="xx"),
            _consul(RootCert="xx"),
            _consul(RotationPeriod="zz"),
            _consul(RotationPeriod="zz", LeafCertTTL="yy"),
            _consul(Bogus="zz"),
            GET_CA,
            _put({"Provider": "consul", "Config": None}),
            _put({"Provider": "vault"}),
            _put({"Provider": "aws-pca"}, "ours has no such provider"),
            _put({"ClusterID": "x"}),
            _put({"provider": "consul", "force_without_cross_signing": True}),
            GET_CA,
            _put(b"nope"),
            _put(b""),
            _put(b"[]"),
            _put({"Provider": 5}),
            _put({"Provider": "consul", "Config": "x"}),
            _put({"Provider": "consul", "State": {"a": "b"}}),
            _put({"Provider": "consul", "CreateIndex": 4, "ModifyIndex": 1}),
            GET_CA,
            Step("POST", CA, b""),
            Step("OPTIONS", CA),
            Step("GET", CA + "?dc=nope"),
            Step("PUT", CA + "?dc=nope", b'{"Provider": "consul"}'),
            _consul(test_state={"a": "b"}),
            GET_CA,
            _consul(PrivateKey="", IntermediateCertTTL="8760h", LeafCertTTL="72h"),
            GET_CA,
        ),
        FREE,
    ),
    Story(
        "roots",
        (
            Step("GET", "/v1/connect/ca/roots"),
            Step("GET", "/v1/connect/ca/roots?stale"),
            Step("GET", "/v1/connect/ca/roots?consistent"),
            Step("GET", "/v1/connect/ca/roots?index=1"),
            Step("GET", "/v1/connect/ca/roots?index=x"),
            Step("GET", "/v1/connect/ca/roots?dc=nope"),
            Step("GET", "/v1/connect/ca/roots?pem"),
            Step("GET", "/v1/connect/ca/roots?pem=false"),
            Step("GET", "/v1/connect/ca/roots?pem=maybe"),
            Step("GET", "/v1/connect/ca/roots?pem=true", differs="certificates of one's own"),
            Step("PUT", "/v1/connect/ca/roots", b""),
            Step("OPTIONS", "/v1/connect/ca/roots"),
            Step("GET", "/v1/connect/proxy/x"),
        ),
        FREE,
    ),
    Story(
        "leaves",
        (
            Step("GET", f"{LEAF}/"),
            Step("GET", LEAF),
            Step("GET", f"{LEAF}/web"),
            Step("GET", f"{LEAF}/web"),
            Step("GET", f"{LEAF}/web?index=1"),
            Step("GET", f"{LEAF}/web?index=x"),
            Step("GET", f"{LEAF}/web?wait=x"),
            Step("GET", f"{LEAF}/web?index=100000&wait=50ms"),
            Step("GET", f"{LEAF}/we/b"),
            Step("GET", f"{LEAF}/a%20b"),
            Step("GET", f"{LEAF}/Web_Front.x"),
            Step("GET", f"{LEAF}/%C3%A9t%C3%A9"),
            Step("GET", f"{LEAF}/web?dc=nope"),
            Step("GET", f"{LEAF}/web?ns=x"),
            Step("PUT", f"{LEAF}/web", b""),
            Step("OPTIONS", f"{LEAF}/web"),
            Step("GET", "/v1/agent/connect/ca/roots"),
            Step("GET", "/v1/agent/connect/ca/roots?index=1"),
            Step("GET", "/v1/agent/connect/ca/roots?dc=nope"),
            Step("PUT", "/v1/agent/connect/ca/roots", b""),
            Step("GET", "/v1/connect/ca/configuration?index=x"),
            Step("GET", "/v1/connect/ca/configuration?stale&consistent"),
        ),
        FREE,
    ),
    Story(
        "a rotation",
        (
            _consul(PrivateKey=make_key()),
            Step("GET", f"{LEAF}/after-rotation"),
            _consul(PrivateKey=make_key(bits=384)),
            _consul(PrivateKey=make_key(), RootCert="xx", differs="words of one's own"),
            _consul(PrivateKey="", IntermediateCertTTL="8760h", LeafCertTTL="72h"),
        ),
        FREE,
    ),
]


def _who(service: str, domain: str = "x.consul", rest: str = "") -> str:
    return f"spiffe://{domain}/ns/default/dc/dc1/svc/{service}{rest}"


def _asks(target: Any, uri: Any, **more: Any) -> Step:
    return _post(AUTHORIZE, {"Target": target, "ClientCertURI": uri, **more})


def _rule(source: str, destination: str, action: str = "allow", **more: Any) -> dict[str, Any]:
    return {
        "SourceName": source, "DestinationName": destination, "SourceType": "consul",
        "Action": action, **more,
    }  # fmt: skip


def _between(ends: str, action: str = "allow") -> dict[str, Any]:
    """A rule for ``source destination``, which may have their namespaces before them."""
    (source_ns, _, source), (destination_ns, _, destination) = (
        end.rpartition("/") for end in ends.split()
    )
    return _rule(source, destination, action, SourceNS=source_ns, DestinationNS=destination_ns)


FOREIGN = [
    ("*/* */*", "deny"),
    ("*/* c-db", "deny"),
    ("c-api */*", "allow"),
    ("*/* *", "deny"),
    ("eng/c-api eng/c-db", "allow"),
    ("c-api eng/*", "allow"),
    ("ops/* */*", "allow"),
]

RULES = [
    Story(
        "who may connect",
        (
            _post(AUTHORIZE, b""),
            _post(AUTHORIZE, b"nope"),
            _post(AUTHORIZE, b"[]"),
            _post(AUTHORIZE, {}),
            _post(AUTHORIZE, {"Target": "c-db"}),
            _post(AUTHORIZE, {"Target": 5}),
            _post(AUTHORIZE, {"Target": "c-db", "Bogus": 1}),
            _asks("c-db", "http://x"),
            _asks("c-db", "spiffe://x"),
            _asks("c-db", "spiffe://x/"),
            _asks("c-db", "%zz"),
            _asks("c-db", "spiffe://x/agent/client/dc/dc1/id/n"),
            _asks("c-db", _who("c-web")),
            _asks("c-db", _who("c-web"), ClientCertSerial="08"),
            _asks("c-db", _who("c-web", rest="/more")),
            _asks("c-db", _who("c%20web")),
            _post(INTENTIONS, _rule("*", "c-db", "deny"), keep="any"),
            _asks("c-db2", _who("c-web")),
            _post(INTENTIONS, _rule("c-web", "c-db2", "deny"), keep="other"),
            _post(INTENTIONS, _rule("c-web", "c-db3", "allow"), keep="third"),
            _asks("c-db3", _who("c-web")),
            _asks("c-db3", _who("c-web", domain="elsewhere")),
            _asks("c-db3", "spiffe://x/ns/default/dc/dc9/svc/c-web"),
            Step("PUT", AUTHORIZE, b"{}"),
            Step("GET", AUTHORIZE),
            *(
                Step("GET", f"{INTENTIONS}/check?source={source}&destination={destination}")
                for source in ("c-web", "c-api", "*")
                for destination in ("c-db", "c-db2", "c-db3", "c-none", "*")
            ),
            *(
                Step("GET", f"{INTENTIONS}/match?by={by}&name={name}")
                for by in ("source", "destination", "bogus")
                for name in ("c-web", "c-db", "*", "c-none&name=c-db2", "default/c-db", "a/b/c")
            ),
            Step("GET", INTENTIONS),
            *(Step("DELETE", f"{INTENTIONS}/{{{name}}}") for name in ("any", "other", "third")),
            Step("GET", INTENTIONS),
        ),
        FREE,
    ),
    Story(
        "precedence",
        (
            *(
                _post(INTENTIONS, _rule(source, destination, action), keep=f"k{at}")
                for at, (source, destination, action) in enumerate(
                    [
                        ("*", "*", "deny"),
                        ("c-web", "*", "allow"),
                        ("*", "c-db", "deny"),
                        ("c-web", "c-db", "allow"),
                        ("c-api", "c-db", "deny"),
                    ]
                )
            ),
            Step("GET", INTENTIONS),
            *(
                Step("GET", f"{INTENTIONS}/check?source={source}&destination={destination}")
                for source in ("c-web", "c-api", "c-x")
                for destination in ("c-db", "c-y")
            ),
            Step("GET", f"{INTENTIONS}/match?by=destination&name=c-db"),
            Step("GET", f"{INTENTIONS}/match?by=source&name=c-web"),
            Step("PUT", f"{INTENTIONS}/{{k4}}", json.dumps(_rule("c-api", "c-db")).encode()),
            Step("GET", f"{INTENTIONS}/{{k4}}"),
            Step("GET", f"{INTENTIONS}/check?source=c-api&destination=c-db"),
            Step("PUT", f"{INTENTIONS}/{{k4}}", json.dumps(_rule("c-web", "c-db")).encode()),
            _post(INTENTIONS, _rule("c-web", "c-db")),
            *(Step("DELETE", f"{INTENTIONS}/{{k{at}}}") for at in range(5)),
            Step("DELETE", f"{INTENTIONS}/{{k0}}"),
            Step("GET", f"{INTENTIONS}/{{k0}}"),
        ),
        FREE,
    ),
    Story(
        "rules about other namespaces, where nobody is",
        (
            *(
                _post(INTENTIONS, _between(ends, action), keep=f"k{at}")
                for at, (ends, action) in enumerate(FOREIGN)
            ),
            _post(INTENTIONS, _between("ENG/C-api eng/c-db", "allow")),
            _post(INTENTIONS, _between("e*/c-api eng/c-db", "allow")),
            _post(INTENTIONS, _between("eng/c-api */c-db", "allow")),
            Step("GET", INTENTIONS),
            *(
                Step("GET", f"{INTENTIONS}/match?by={by}&name={name}")
                for by in ("source", "destination")
                for name in ("c-db", "eng/c-db", "eng/*", "*/*", "*", "/c-db", "ENG/c-api", "c-api")
            ),
            Step("GET", f"{INTENTIONS}/match?by=source&name=eng/c-api&name=c-api&name=x/y"),
            *(
                Step("GET", f"{INTENTIONS}/check?source={source}&destination={destination}")
                for source in ("c-api", "eng/c-api", "ENG/c-api", "ops/x")
                for destination in ("c-db", "eng/c-db", "ENG/c-db", "ops/c-db", "c-y")
            ),
            _asks("c-db", _who("c-api")),
            _asks("c-y", _who("c-api")),
            _asks("c-db", "spiffe://x/ns/eng/dc/dc1/svc/c-api"),
            Step("GET", f"{INTENTIONS}/{{k0}}"),
            *(
                Step("PUT", f"{INTENTIONS}/{{k0}}", json.dumps(_between(ends)).encode())
                for ends in ("eng/c-api eng/c-db", "c-api c-db", "c-api eng/c-db", "eng/* eng/c-db")
            ),
            Step("GET", f"{INTENTIONS}/{{k0}}"),
            *(Step("DELETE", f"{INTENTIONS}/{{k{at}}}") for at in range(len(FOREIGN))),
            Step("GET", INTENTIONS),
        ),
        FREE,
    ),
]


def _register(body: dict[str, Any]) -> Step:
    return Step("PUT", "/v1/agent/service/register", json.dumps(body).encode())


def _proxy(**more: Any) -> dict[str, Any]:
    return {"Kind": "connect-proxy", "Name": "c-p", "Port": 9000, **more}


SIDECARS = [
    Story(
        "sidecars",
        (
            _register({"Name": "c-web", "Port": 80, "Connect": {"SidecarService": {}}}),
            Step("GET", "/v1/agent/service/c-web-sidecar-proxy"),
            _register(
                {
                    "Name": "c-api", "Port": 81, "Tags": ["a"], "Meta": {"k": "v"},
                    "Connect": {
                        "SidecarService": {
                            "Proxy": {
                                "Upstreams": [
                                    {"DestinationName": "c-db", "LocalBindPort": 9191},
                                    {"DestinationName": "q", "DestinationType": "prepared_query",
                                     "LocalBindPort": 9192, "Datacenter": "dc2"},
                                ],
                                "Config": {"bind_address": "127.0.0.1"},
                            }
                        }
                    },
                }
            ),
            Step("GET", "/v1/agent/service/c-api-sidecar-proxy"),
            _register({"Name": "c-nat", "Port": 82, "Connect": {"Native": True}}),
            Step("GET", "/v1/agent/service/c-nat"),
            _register({"Name": "c-x", "Connect": {"SidecarService": {"Connect": {
                "SidecarService": {}}}}}),
            _register({"Name": "c-x", "Connect": {"SidecarService": {"ID": "mine"}}}),
            _register(_proxy()),
            _register(_proxy(Port=0, Proxy={"DestinationServiceName": "c-web"})),
            _register(_proxy(Proxy={"DestinationServiceName": "c-web", "Upstreams": [
                {"DestinationName": "", "LocalBindPort": 1}]})),
            _register(_proxy(Proxy={"DestinationServiceName": "c-web", "Upstreams": [
                {"DestinationName": "x", "LocalBindPort": 0}]})),
            _register(_proxy(Proxy={"DestinationServiceName": "c-web", "Upstreams": [
                {"DestinationName": "x", "LocalBindPort": 1},
                {"DestinationName": "y", "LocalBindPort": 1}]})),
            _register(_proxy(Proxy={"DestinationServiceName": "c-web", "Upstreams": [
                {"DestinationType": "bogus", "DestinationName": "x", "LocalBindPort": 1}]})),
            _register({"Kind": "mesh-gateway", "Name": "c-gw"}),
            _register({"Kind": "bogus", "Name": "c-gw"}),
            Step("GET", "/v1/health/connect/c-web"),
            Step("GET", "/v1/catalog/connect/c-nat"),
            Step("PUT", "/v1/agent/service/deregister/c-web"),
            Step("GET", "/v1/agent/service/c-web-sidecar-proxy"),
            Step("PUT", "/v1/agent/service/deregister/c-api"),
            Step("PUT", "/v1/agent/service/deregister/c-nat"),
            Step("GET", "/v1/agent/services"),
        ),
        FREE,
    ),
]  # fmt: skip

STORIES = [*AUTHORITY, *RULES, *SIDECARS]
