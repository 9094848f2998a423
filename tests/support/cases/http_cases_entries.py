"""Config entries and chains: what is asked of both agents.

Bodies are Python objects here; what the two may know by other indexes is not compared: ours keeps
an entry's index when the same is written again.
"""

from __future__ import annotations

import json
from typing import Any

from support.differential import Step, Story

FREE = "an entry that is written again as it is keeps its index here"


def written(
    name: str, *bodies: Any, before: tuple[Any, ...] = (), after: tuple[Step, ...] = ()
) -> Story:
    """Each body is written, and what it became is read back."""
    steps = [_put(body) for body in before]
    for body in bodies:
        steps.append(_put(body))
        if isinstance(body, dict):
            fields = {key.lower(): value for key, value in body.items()}
            steps.append(Step("GET", f"/v1/config/{fields.get('kind')}/{fields.get('name')}"))
    return Story(name, (*steps, *after), FREE)


ANY = "several chains break, and Consul names any of them"

LOOPS = (
    {"Kind": "service-splitter", "Name": "b", "Splits": [{"Weight": 100, "Service": "a"}]},
    {"Kind": "service-resolver", "Name": "a", "Redirect": {"Service": "c"}},
)


def _put(body: Any, query: str = "") -> Step:
    payload = body if isinstance(body, bytes) else json.dumps(body).encode()
    return Step("PUT", f"/v1/config{query}", payload, differs=ANY if body in LOOPS else "")


def _delete(*paths: str, differs: str = "") -> tuple[Step, ...]:
    return tuple(Step("DELETE", f"/v1/config/{path}", differs=differs) for path in paths)


def _http(*names: str) -> tuple[dict[str, str], ...]:
    return tuple({"Kind": "service-defaults", "Name": name, "Protocol": "http"} for name in names)


ENTRIES = [
    written(
        "service defaults",
        {"Kind": "service-defaults", "Name": "sd1"},
        {
            "Kind": "service-defaults",
            "Name": "sd2",
            "Protocol": "HTTP",
            "MeshGateway": {"Mode": "local"},
            "Expose": {
                "Checks": True,
                "Paths": [
                    {"Path": "/x", "LocalPathPort": 80, "ListenerPort": 81, "Protocol": "http"},
                    {"Path": "/y"},
                ],
            },
            "ExternalSNI": "a.b",
            "Meta": {"a": "b"},
        },
        {
            "kind": "service-defaults",
            "name": "sd3",
            "protocol": "grpc",
            "mesh_gateway": {"mode": "remote"},
            "expose": {
                "checks": True,
                "paths": [
                    {"path": "/x", "local_path_port": 80, "listener_port": 81, "protocol": "http"}
                ],
            },
            "external_sni": "x",
        },
        {
            "Kind": "service-defaults",
            "Name": "sd4",
            "protocol": 5,
            "meshgateway": {"mode": "bogus"},
            "EXPOSE": {"checks": "true"},
        },
        {"Kind": "service-defaults", "Name": "sd5", "Expose": {"Paths": {"Path": "/x"}}},
        {"Kind": "service-defaults", "Name": "sd6", "Expose": [{"Checks": True}]},
        {"Kind": "service-defaults", "Name": "sd7", "CreateIndex": 5, "ModifyIndex": "x"},
        {"Kind": "service-defaults", "Name": "sd8", "Protocol": ["http"]},
        {"Kind": "service-defaults", "Name": "sd8", "Protocol": {"a": 1}},
        {"Kind": "service-defaults", "Name": "sd8", "Expose": {"Paths": [{"LocalPathPort": "x"}]}},
        {"Kind": "service-defaults", "Name": "sd8", "kind": "x"},
        {"Kind": 5, "Name": "sd8"},
        {"Kind": "service-defaults"},
        {"Kind": "service-defaults", "Name": ""},
        {"Name": "x"},
        {"Kind": "bogus", "Name": "x"},
        {"Kind": "", "Name": "x"},
        {"Kind": "Service-Defaults", "Name": "x"},
    ),
    written(
        "proxy defaults",
        {"Kind": "proxy-defaults", "Name": "global"},
        {"Kind": "proxy-defaults"},
        {"Kind": "proxy-defaults", "Name": "global", "Config": None, "Meta": {}},
        {"Kind": "proxy-defaults", "Name": "global", "Config": "x"},
        {"Kind": "proxy-defaults", "Name": "global", "config": {"protocol": "http"}},
        {
            "Kind": "proxy-defaults",
            "Name": "global",
            "Config": {"protocol": "http", "a": {"b": [1, 2.5, "x", True]}, "snake_case": 1},
            "MeshGateway": {"Mode": "local"},
            "Expose": {"Checks": True},
        },
        {"Kind": "proxy-defaults", "name": ""},
        after=(*_delete("proxy-defaults/global"), Step("GET", "/v1/config/proxy-defaults/global")),
    ),
    written(
        "what is no entry",
        b"",
        b"nope",
        b"[]",
        b"{}",
        b"null",
        b'"x"',
        b'{"Kind":"service-defaults","Name":"x"} trailing',
    ),
    written(
        "routers",
        {"Kind": "service-router", "Name": "a"},
        {"Kind": "service-router", "Name": "a", "Routes": []},
        {"Kind": "service-router", "Name": "a", "Routes": None},
        {"Kind": "service-router", "Name": "a", "Routes": [{}]},
        {
            "Kind": "service-router",
            "Name": "a",
            "Routes": [
                {
                    "Match": {
                        "HTTP": {
                            "PathPrefix": "/old/",
                            "Header": [
                                {"Name": "x-d", "Present": True},
                                {"Name": "y", "Exact": "z", "Invert": True},
                            ],
                            "QueryParam": [{"Name": "q", "Exact": "1"}],
                            "Methods": ["get", "POST"],
                        }
                    },
                    "Destination": {
                        "Service": "b",
                        "ServiceSubset": "",
                        "PrefixRewrite": "/",
                        "RequestTimeout": "15s",
                        "NumRetries": 3,
                        "RetryOnConnectFailure": True,
                        "RetryOnStatusCodes": [503, "504"],
                    },
                }
            ],
        },
        {
            "Kind": "service-router",
            "Name": "a",
            "routes": [
                {
                    "match": {"http": {"path_exact": "/e"}},
                    "destination": {
                        "service": "b",
                        "service_subset": "",
                        "prefix_rewrite": "/n",
                        "request_timeout": "1m",
                        "num_retries": 1,
                        "retry_on_connect_failure": True,
                        "retry_on_status_codes": [500],
                    },
                }
            ],
        },
        {
            "Kind": "service-router",
            "Name": "a",
            "Routes": [{"Match": {"HTTP": {"PathExact": "/a", "PathPrefix": "/b"}}}],
        },
        {
            "Kind": "service-router",
            "Name": "a",
            "Routes": [{"Match": {"HTTP": {"PathExact": "a"}}}],
        },
        {
            "Kind": "service-router",
            "Name": "a",
            "Routes": [{"Match": {"HTTP": {"PathPrefix": "admin"}}}],
        },
        {
            "Kind": "service-router",
            "Name": "a",
            "Routes": [{"Match": {"HTTP": {"PathRegex": "(a|b)+"}}}],
        },
        {
            "Kind": "service-router",
            "Name": "a",
            "Routes": [{"Match": {"HTTP": {"PathRegex": "x"}}}],
        },
        {
            "Kind": "service-router",
            "Name": "a",
            "Routes": [{"Match": {"HTTP": {"Header": [{"Name": "x"}]}}}],
        },
        {
            "Kind": "service-router",
            "Name": "a",
            "Routes": [{"Match": {"HTTP": {"Header": [{"Exact": "x"}]}}}],
        },
        {
            "Kind": "service-router",
            "Name": "a",
            "Routes": [
                {"Match": {"HTTP": {"Header": [{"Name": "x", "Exact": "a", "Prefix": "b"}]}}}
            ],
        },
        {
            "Kind": "service-router",
            "Name": "a",
            "Routes": [{"Match": {"HTTP": {"Header": [{"Name": "x", "Regex": "(a|b)+"}]}}}],
        },
        {
            "Kind": "service-router",
            "Name": "a",
            "Routes": [{"Match": {"HTTP": {"Header": [{"Name": "x", "Suffix": "b"}]}}}],
        },
        {
            "Kind": "service-router",
            "Name": "a",
            "Routes": [{"Match": {"HTTP": {"QueryParam": [{"Name": "x"}]}}}],
        },
        {
            "Kind": "service-router",
            "Name": "a",
            "Routes": [{"Match": {"HTTP": {"QueryParam": [{"Exact": "x"}]}}}],
        },
        {
            "Kind": "service-router",
            "Name": "a",
            "Routes": [{"Match": {"HTTP": {"QueryParam": [{"Name": "x", "Present": True}]}}}],
        },
        {
            "Kind": "service-router",
            "Name": "a",
            "Routes": [
                {"Match": {"HTTP": {"QueryParam": [{"Name": "x", "Present": True, "Regex": "a"}]}}}
            ],
        },
        {
            "Kind": "service-router",
            "Name": "a",
            "Routes": [{"Match": {"HTTP": {"Methods": ["GET", "get"]}}}],
        },
        {
            "Kind": "service-router",
            "Name": "a",
            "Routes": [{"Match": {"HTTP": {"Methods": ["GET", "GET"]}}}],
        },
        {
            "Kind": "service-router",
            "Name": "a",
            "Routes": [{"Match": {"HTTP": {"Methods": ["FOO"]}}}],
        },
        {"Kind": "service-router", "Name": "a", "Routes": [{"Match": {"HTTP": {"Methods": []}}}]},
        {
            "Kind": "service-router",
            "Name": "a",
            "Routes": [{"Destination": {"PrefixRewrite": "/x"}}],
        },
        {
            "Kind": "service-router",
            "Name": "a",
            "Routes": [
                {"Match": {"HTTP": {"PathRegex": "/x"}}, "Destination": {"PrefixRewrite": "/x"}}
            ],
        },
        {
            "Kind": "service-router",
            "Name": "a",
            "Routes": [{"Destination": {"Service": "b", "Namespace": "foo"}}],
        },
        {
            "Kind": "service-router",
            "Name": "a",
            "Routes": [{"Destination": {"RequestTimeout": "-5s"}}],
        },
        {
            "Kind": "service-router",
            "Name": "a",
            "Routes": [{"Destination": {"RequestTimeout": 5000000000}}],
        },
        {
            "Kind": "service-router",
            "Name": "a",
            "Routes": [{"Destination": {"RequestTimeout": "abc"}}],
        },
        {"Kind": "service-router", "Name": "a", "Routes": [{"Match": {}}]},
        {"Kind": "service-router", "Name": "a", "Routes": [{"Match": None, "Destination": None}]},
        {"Kind": "service-router", "Name": "a", "Routes": [{"Destination": {"Service": "nohttp"}}]},
        {
            "Kind": "service-router",
            "Name": "a",
            "Routes": [{"Destination": {"Service": "b", "ServiceSubset": "v1"}}],
        },
        {"Kind": "service-router", "Name": "tcpsvc", "Routes": []},
        {"Kind": "service-router", "Name": "", "Routes": []},
        before=_http("a", "b", "c"),
        after=_delete("service-router/a"),
    ),
    written(
        "splitters",
        {"Kind": "service-splitter", "Name": "a"},
        {"Kind": "service-splitter", "Name": "a", "Splits": []},
        {"Kind": "service-splitter", "Name": "a", "Splits": [{"Weight": 90}]},
        {"Kind": "service-splitter", "Name": "a", "Splits": [{"Weight": 100}]},
        {"Kind": "service-splitter", "Name": "a", "Splits": [{"Weight": "100"}]},
        {
            "Kind": "service-splitter",
            "Name": "a",
            "Splits": [
                {"Weight": 33.336, "Service": "b"},
                {"Weight": 33.334, "Service": "c"},
                {"Weight": 33.33},
            ],
        },
        {
            "Kind": "service-splitter",
            "Name": "a",
            "Splits": [{"Weight": 50, "Service": "b"}, {"Weight": 50.001, "Service": "c"}],
        },
        {
            "Kind": "service-splitter",
            "Name": "a",
            "Splits": [{"Weight": 110, "Service": "b"}, {"Weight": -5, "Service": "c"}],
        },
        {
            "Kind": "service-splitter",
            "Name": "a",
            "Splits": [{"Weight": 99.995, "Service": "b"}, {"Weight": 0.005, "Service": "c"}],
        },
        {
            "Kind": "service-splitter",
            "Name": "a",
            "Splits": [{"Weight": 50, "Service": "b"}, {"Weight": 50, "Service": "b"}],
        },
        {
            "Kind": "service-splitter",
            "Name": "a",
            "Splits": [
                {"Weight": 50, "Service": "b"},
                {"Weight": 50, "Service": "b", "ServiceSubset": "v1"},
            ],
        },
        {
            "Kind": "service-splitter",
            "Name": "a",
            "Splits": [{"Weight": 0, "Service": "b"}, {"Weight": 100, "Service": "c"}],
        },
        {"Kind": "service-splitter", "Name": "a", "Splits": [{"Weight": 100, "Service": "tcpx"}]},
        {"Kind": "service-splitter", "Name": "a", "Splits": [{"Weight": 100, "Namespace": "foo"}]},
        {"Kind": "service-splitter", "Name": "a", "Splits": [{"Weight": 100, "Service": "a"}]},
        {
            "Kind": "service-splitter",
            "Name": "a",
            "splits": [{"weight": 50, "service": "b"}, {"weight": 50, "service_subset": ""}],
        },
        {"Kind": "service-splitter", "Name": "b", "Splits": [{"Weight": 100, "Service": "a"}]},
        {"Kind": "service-splitter", "Name": "nohttp", "Splits": [{"Weight": 100}]},
        before=_http("a", "b", "c"),
        after=_delete("service-splitter/b", "service-splitter/a"),
    ),
    written(
        "resolvers",
        {"Kind": "service-resolver", "Name": "a"},
        {"Kind": "service-resolver", "Name": "a", "DefaultSubset": "v9"},
        {
            "Kind": "service-resolver",
            "Name": "a",
            "DefaultSubset": "v1",
            "Subsets": {
                "v1": {"Filter": "Service.Meta.version == v1", "OnlyPassing": True},
                "v2": {},
            },
        },
        {"Kind": "service-resolver", "Name": "a", "Subsets": {"V_1": {}}},
        {"Kind": "service-resolver", "Name": "a", "Subsets": {"": {}}},
        {"Kind": "service-resolver", "Name": "a", "Subsets": {"-a": {}}},
        {
            "Kind": "service-resolver",
            "Name": "a",
            "Subsets": {"aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa": {}},
        },
        {
            "Kind": "service-resolver",
            "Name": "a",
            "Subsets": {"v1": {"Filter": "(Service.ID == a)"}},
        },
        {"Kind": "service-resolver", "Name": "a", "Subsets": {"v1": None}},
        {"Kind": "service-resolver", "Name": "a", "Redirect": {}},
        {"Kind": "service-resolver", "Name": "a", "Redirect": {"ServiceSubset": "v1"}},
        {"Kind": "service-resolver", "Name": "a", "Redirect": {"Service": "b"}},
        {"Kind": "service-resolver", "Name": "a", "Redirect": {"Service": "a"}},
        {"Kind": "service-resolver", "Name": "a", "Redirect": {"Datacenter": "dc2"}},
        {
            "Kind": "service-resolver",
            "Name": "a",
            "Redirect": {"Service": "b", "ServiceSubset": "v1"},
        },
        {"Kind": "service-resolver", "Name": "a", "Redirect": {"Namespace": "x"}},
        {
            "Kind": "service-resolver",
            "Name": "a",
            "Redirect": {"Service": "b"},
            "Failover": {"*": {"Service": "c"}},
        },
        {
            "Kind": "service-resolver",
            "Name": "a",
            "Redirect": {"Service": "b"},
            "DefaultSubset": "v1",
            "Subsets": {"v1": {}},
        },
        {"Kind": "service-resolver", "Name": "a", "Failover": {"*": {}}},
        {"Kind": "service-resolver", "Name": "a", "Failover": {"zz": {"Service": "b"}}},
        {
            "Kind": "service-resolver",
            "Name": "a",
            "Failover": {"*": {"Service": "b", "Datacenters": ["dc2", "dc3"]}},
        },
        {"Kind": "service-resolver", "Name": "a", "Failover": {"*": {"Datacenters": []}}},
        {"Kind": "service-resolver", "Name": "a", "Failover": {"*": {"Datacenters": [""]}}},
        {"Kind": "service-resolver", "Name": "a", "Failover": {"*": {"ServiceSubset": "v1"}}},
        {"Kind": "service-resolver", "Name": "a", "Failover": {"*": {"Namespace": "x"}}},
        {"Kind": "service-resolver", "Name": "a", "Failover": {"*": {"Service": "a"}}},
        {
            "Kind": "service-resolver",
            "Name": "a",
            "Subsets": {"v1": {}, "v2": {}},
            "Failover": {"v1": {"ServiceSubset": "v2"}, "*": {"Datacenters": ["dc2"]}},
        },
        {"Kind": "service-resolver", "Name": "a", "ConnectTimeout": "-3s"},
        {"Kind": "service-resolver", "Name": "a", "ConnectTimeout": "7s"},
        {"Kind": "service-resolver", "Name": "a", "ConnectTimeout": 7000000000},
        {"Kind": "service-resolver", "Name": "a", "ConnectTimeout": "abc"},
        {"Kind": "service-resolver", "Name": "a", "ConnectTimeout": "7"},
        {"Kind": "service-resolver", "Name": "a", "connect_timeout": "90m"},
        {"Kind": "service-resolver", "Name": "a", "ConnectTimeout": "0"},
        {"Kind": "service-resolver", "Name": "a", "ConnectTimeout": 1.5},
        {
            "Kind": "service-resolver",
            "Name": "a",
            "default_subset": "v1",
            "subsets": {"v1": {"filter": "Service.ID == x", "only_passing": True}},
            "failover": {"*": {"service_subset": "v1", "datacenters": ["dc2"]}},
        },
        {"Kind": "service-resolver", "Name": "b", "Redirect": {"Service": "a"}},
        {"Kind": "service-resolver", "Name": "c", "Redirect": {"Service": "b"}},
        {"Kind": "service-resolver", "Name": "a", "Redirect": {"Service": "c"}},
        {"Kind": "service-resolver", "Name": "a", "Redirect": {"Peer": "x"}},
        {"Kind": "service-resolver", "Name": "a", "Failover": {"*": {"Nope": [{"Service": "x"}]}}},
        before=_http("a", "b", "c"),
        after=_delete("service-resolver/c", "service-resolver/b", "service-resolver/a"),
    ),
    written(
        "ingress gateways",
        {"Kind": "ingress-gateway", "Name": "ig"},
        {"Kind": "ingress-gateway", "Name": "ig", "Listeners": []},
        {
            "Kind": "ingress-gateway",
            "Name": "ig",
            "Listeners": [
                {"Port": 8080, "Protocol": "http", "Services": [{"Name": "a"}, {"Name": "b"}]}
            ],
        },
        {
            "Kind": "ingress-gateway",
            "Name": "ig",
            "Listeners": [{"Port": 8080, "Services": [{"Name": "x1"}]}],
        },
        {
            "Kind": "ingress-gateway",
            "Name": "ig",
            "Listeners": [
                {"Port": 8080, "Protocol": "tcp", "Services": [{"Name": "x1"}, {"Name": "x2"}]}
            ],
        },
        {
            "Kind": "ingress-gateway",
            "Name": "ig",
            "Listeners": [{"Port": 8080, "Protocol": "bogus", "Services": [{"Name": "x1"}]}],
        },
        {
            "Kind": "ingress-gateway",
            "Name": "ig",
            "Listeners": [
                {"Port": 8080, "Protocol": "http", "Services": [{"Name": "a"}]},
                {"Port": 8080, "Protocol": "http", "Services": [{"Name": "b"}]},
            ],
        },
        {
            "Kind": "ingress-gateway",
            "Name": "ig",
            "Listeners": [
                {"Port": 8080, "Protocol": "http", "Services": [{"Name": "a"}, {"Name": "a"}]}
            ],
        },
        {
            "Kind": "ingress-gateway",
            "Name": "ig",
            "Listeners": [{"Port": 8080, "Protocol": "http", "Services": [{"Name": ""}]}],
        },
        {
            "Kind": "ingress-gateway",
            "Name": "ig",
            "Listeners": [{"Port": 8080, "Protocol": "http", "Services": []}],
        },
        {
            "Kind": "ingress-gateway",
            "Name": "ig",
            "Listeners": [
                {"Port": 8080, "Protocol": "tcp", "Services": [{"Name": "x1", "Hosts": ["a.b"]}]}
            ],
        },
        {
            "Kind": "ingress-gateway",
            "Name": "ig",
            "Listeners": [
                {"Port": 8080, "Protocol": "http", "Services": [{"Name": "*", "Hosts": ["a.b"]}]}
            ],
        },
        {
            "Kind": "ingress-gateway",
            "Name": "ig",
            "Listeners": [{"Port": 8080, "Protocol": "tcp", "Services": [{"Name": "*"}]}],
        },
        {
            "Kind": "ingress-gateway",
            "Name": "ig",
            "Listeners": [{"Port": 8080, "Protocol": "http", "Services": [{"Name": "*"}]}],
        },
        {
            "Kind": "ingress-gateway",
            "Name": "ig",
            "Listeners": [
                {
                    "Port": 8080,
                    "Protocol": "http",
                    "Services": [{"Name": "a", "Hosts": ["*.b", "x.com"]}],
                }
            ],
        },
        {
            "Kind": "ingress-gateway",
            "Name": "ig",
            "Listeners": [
                {"Port": 8080, "Protocol": "http", "Services": [{"Name": "a", "Hosts": ["a.*"]}]}
            ],
        },
        {
            "Kind": "ingress-gateway",
            "Name": "ig",
            "Listeners": [
                {"Port": 8080, "Protocol": "http", "Services": [{"Name": "a", "Hosts": ["*"]}]}
            ],
        },
        {
            "Kind": "ingress-gateway",
            "Name": "ig",
            "Listeners": [
                {
                    "Port": 8080,
                    "Protocol": "http",
                    "Services": [
                        {"Name": "a", "Hosts": ["x.com"]},
                        {"Name": "b", "Hosts": ["x.com"]},
                    ],
                }
            ],
        },
        {
            "Kind": "ingress-gateway",
            "Name": "ig",
            "Listeners": [
                {"Port": 8080, "Protocol": "http", "Services": [{"Name": "a", "Hosts": ["%%"]}]}
            ],
        },
        {
            "Kind": "ingress-gateway",
            "Name": "ig",
            "Listeners": [{"Port": 8080, "Protocol": "tcp", "Services": [{"Name": "a"}]}],
        },
        {
            "Kind": "ingress-gateway",
            "Name": "ig",
            "Listeners": [{"Port": 8080, "Protocol": "http", "Services": [{"Name": "tcpz"}]}],
        },
        {
            "Kind": "ingress-gateway",
            "Name": "ig",
            "Listeners": [{"Port": 8080, "Protocol": "HTTP", "Services": [{"Name": "a"}]}],
        },
        {
            "Kind": "ingress-gateway",
            "Name": "ig",
            "Listeners": [{"Port": 0, "Protocol": "http", "Services": [{"Name": "a"}]}],
        },
        {
            "Kind": "ingress-gateway",
            "Name": "ig",
            "Listeners": [{"Port": 70000, "Protocol": "http", "Services": [{"Name": "a"}]}],
        },
        {
            "Kind": "ingress-gateway",
            "Name": "ig",
            "TLS": {"Enabled": True},
            "Listeners": [
                {"Port": 1, "Protocol": "http", "Services": [{"Name": "a", "Hosts": ["*"]}]}
            ],
        },
        {
            "Kind": "ingress-gateway",
            "Name": "ig",
            "TLS": {"Enabled": True},
            "Listeners": [{"Port": 1, "Protocol": "http", "Services": [{"Name": "*"}]}],
        },
        {
            "Kind": "ingress-gateway",
            "Name": "ig",
            "tls": {"enabled": True},
            "listeners": [
                {"port": 8081, "protocol": "http", "services": [{"name": "a", "hosts": ["x.y"]}]}
            ],
        },
        {"Kind": "ingress-gateway", "Name": "", "Listeners": []},
        {
            "Kind": "ingress-gateway",
            "Name": "ig",
            "Listeners": [{"Port": 8080, "Protocol": "http2", "Services": [{"Name": "a"}]}],
        },
        {
            "Kind": "ingress-gateway",
            "Name": "ig",
            "Listeners": [
                {"Port": 8080, "Protocol": "tcp", "Services": [{"Name": "x1", "Namespace": "foo"}]}
            ],
        },
        before=_http("a", "b", "c"),
        after=(Step("GET", "/v1/catalog/gateway-services/ig"), *_delete("ingress-gateway/ig")),
    ),
    written(
        "terminating gateways",
        {"Kind": "terminating-gateway", "Name": "tg"},
        {"Kind": "terminating-gateway", "Name": "tg", "Services": []},
        {"Kind": "terminating-gateway", "Name": "tg", "Services": [{"Name": "e1"}]},
        {"Kind": "terminating-gateway", "Name": "tg", "Services": [{"Name": "e1"}, {"Name": "e1"}]},
        {
            "Kind": "terminating-gateway",
            "Name": "tg",
            "Services": [{"Name": "*"}, {"Name": "e1", "SNI": "x"}],
        },
        {
            "Kind": "terminating-gateway",
            "Name": "tg",
            "Services": [{"Name": "e1", "CertFile": "c"}],
        },
        {
            "Kind": "terminating-gateway",
            "Name": "tg",
            "Services": [{"Name": "e1", "KeyFile": "c", "CAFile": "a"}],
        },
        {"Kind": "terminating-gateway", "Name": "tg", "Services": [{"Name": "e1", "CAFile": "a"}]},
        {
            "Kind": "terminating-gateway",
            "Name": "tg",
            "Services": [
                {"Name": "e1", "CAFile": "a", "CertFile": "b", "KeyFile": "k", "SNI": "s"}
            ],
        },
        {"Kind": "terminating-gateway", "Name": "tg", "Services": [{"Name": ""}]},
        {
            "Kind": "terminating-gateway",
            "Name": "tg",
            "Services": [
                {"name": "e1", "ca_file": "a", "cert_file": "b", "key_file": "k", "sni": "s"}
            ],
        },
        {"Kind": "terminating-gateway", "Services": []},
        after=(
            Step("GET", "/v1/catalog/gateway-services/tg"),
            Step("GET", "/v1/catalog/gateway-services/none"),
            Step("GET", "/v1/catalog/gateway-services/"),
            *_delete("terminating-gateway/tg"),
        ),
    ),
]


def _chain(service: str, body: Any = None, query: str = "", method: str = "POST") -> Step:
    path = f"/v1/discovery-chain/{service}{query}"
    if body is None:
        return Step("GET", path)
    return Step(method, path, body if isinstance(body, bytes) else json.dumps(body).encode())


_WHOLE = (
    {
        "Kind": "service-resolver", "Name": "a", "ConnectTimeout": "7s", "DefaultSubset": "v2",
        "Subsets": {"v1": {"Filter": "Service.ID == y"}, "v2": {"OnlyPassing": True}},
        "Failover": {"*": {"Datacenters": ["dc2", "dc3"]}, "v1": {"ServiceSubset": "v2"}},
    },
    {"Kind": "service-resolver", "Name": "c", "Redirect": {"Service": "a", "ServiceSubset": "v1"}},
    {
        "Kind": "service-splitter", "Name": "b",
        "Splits": [{"Weight": 60, "Service": "b"}, {"Weight": 40, "Service": "c"}],
    },
    {
        "Kind": "service-splitter", "Name": "a",
        "Splits": [{"Weight": 50, "ServiceSubset": "v1"}, {"Weight": 50, "Service": "b"}],
    },
    {
        "Kind": "service-router", "Name": "a",
        "Routes": [
            {"Match": {"HTTP": {"PathPrefix": "/b"}}, "Destination": {"Service": "b"}},
            {"Match": {"HTTP": {"PathExact": "/v"}}, "Destination": {"ServiceSubset": "v1"}},
            {"Destination": {"Service": "c", "RequestTimeout": "5s"}},
        ],
    },
)  # fmt: skip

CHAINS = [
    Story(
        "chains of what nobody spoke of",
        (
            _chain("zz"),
            _chain(""),
            _chain("zz", query="?compile-dc=dc9"),
            _chain("zz", query="?dc=dc9"),
            _chain("zz", query="?ns=x"),
            _chain("zz", {}),
            _chain("zz", b""),
            _chain("zz", b"nope"),
            _chain("zz", b"[]"),
            _chain("zz", {"Bogus": 1}),
            _chain("zz", {}, method="PUT"),
            _chain("zz", {"OverrideProtocol": "grpc"}),
            _chain("zz", {"override_protocol": "http2"}),
            _chain("zz", {"OverrideConnectTimeout": "9s"}),
            _chain("zz", {"OverrideConnectTimeout": "zz"}),
            _chain("zz", {"OverrideMeshGateway": {"Mode": "local"}}),
            _chain("zz", {"OverrideMeshGateway": {"Mode": "zz"}}),
        ),
        FREE,
    ),
    Story(
        "a chain of everything",
        (
            *map(_put, (*_http("a", "b", "c"), *_WHOLE)),
            *(_chain(name) for name in "abc"),
            _chain("a", query="?compile-dc=dc2"),
            _chain("a", {"OverrideProtocol": "tcp"}),
            _chain("a", {"OverrideProtocol": "http"}),
            _chain("a", {"OverrideConnectTimeout": "1m"}),
            _chain("a", {"OverrideMeshGateway": {"Mode": "remote"}, "OverrideProtocol": "tcp"}),
            _put({"Kind": "proxy-defaults", "Name": "global", "MeshGateway": {"Mode": "local"}}),
            _chain("a", {"OverrideProtocol": "tcp"}),
            *_delete(
                "service-defaults/a", "service-defaults/b", "service-resolver/a",
                "service-resolver/c", "service-splitter/b", differs=ANY,
            ),
            _put({"Kind": "service-defaults", "Name": "b", "Protocol": "tcp"}),
            *_delete(
                "service-router/a", "service-splitter/a", "service-splitter/b",
                "service-resolver/c", "service-resolver/a", "service-defaults/a",
                "service-defaults/b", "service-defaults/c", "proxy-defaults/global",
            ),
            Step("GET", "/v1/config/service-defaults"),
        ),
        FREE,
    ),
    Story(
        "protocols come from the defaults of all",
        (
            _put({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}),
            _put({"Kind": "service-splitter", "Name": "p1", "Splits": [{"Weight": 100}]}),
            _chain("p1"),
            _put({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "tcp"}}),
            *_delete("proxy-defaults/global", "service-splitter/p1", "proxy-defaults/global"),
            _put({"Kind": "service-defaults", "Name": "ex", "ExternalSNI": "x.example"}),
            _chain("ex"),
            *_delete("service-defaults/ex"),
        ),
        FREE,
    ),
    Story(
        "failover to oneself and to others",
        (
            _put(
                {
                    "Kind": "service-resolver", "Name": "f",
                    "Subsets": {"v1": {}}, "Failover": {"*": {"Service": "f"}},
                }
            ),
            _chain("f"),
            _put(
                {
                    "Kind": "service-resolver", "Name": "f",
                    "Failover": {"*": {"Service": "g", "Datacenters": ["dc1", "dc2"]}},
                }
            ),
            _put({"Kind": "service-resolver", "Name": "g", "Redirect": {"Datacenter": "dc4"}}),
            _chain("f"),
            _chain("g"),
            *_delete("service-resolver/f", "service-resolver/g"),
        ),
        FREE,
    ),
]  # fmt: skip

SURFACE = [
    Story(
        "the surface of config entries",
        (
            Step("GET", "/v1/config"),
            Step("POST", "/v1/config", b""),
            Step("PUT", "/v1/config/x", b""),
            Step("OPTIONS", "/v1/config"),
            Step("OPTIONS", "/v1/config/x"),
            Step("OPTIONS", "/v1/discovery-chain/x"),
            *(
                Step("GET", f"/v1/config/{path}")
                for path in (
                    "", "bogus", "bogus/x", "service-defaults", "service-defaults/",
                    "service-defaults/nope", "service-defaults/a/b", "proxy-defaults/nope",
                    "service-defaults?dc=dc9", "service-defaults/a?dc=dc9",
                    "service-defaults?stale", "service-defaults?consistent&stale",
                    "service-defaults/nope?index=x", "service-defaults/a?ns=x",
                    "service-defaults?index=1&wait=1ms",
                )
            ),
            *_delete(
                "", "bogus/x", "bogus", "service-defaults", "service-defaults/",
                "service-defaults/nope", "service-defaults/x?dc=dc9",
            ),
            _put({"Kind": "service-defaults", "Name": "cas"}, "?cas=zzz"),
            _put({"Kind": "service-defaults", "Name": "cas"}, "?cas=-1"),
            _put({"Kind": "service-defaults", "Name": "cas"}, "?cas=7"),
            _put({"Kind": "service-defaults", "Name": "cas"}, "?cas=0"),
            _put({"Kind": "service-defaults", "Name": "cas"}, "?cas=0"),
            _put({"Kind": "service-defaults", "Name": "cas"}, "?cas="),
            _put({"Kind": "service-defaults", "Name": "cas"}, "?dc=dc9"),
            _put({"Kind": "service-defaults", "Name": "cas"}, "?ns=x"),
            *_delete("service-defaults/cas"),
            Step("GET", "/v1/catalog/gateway-services/x?dc=dc9"),
            Step("GET", "/v1/health/ingress/x"),
            Step("GET", "/v1/health/ingress/"),
        ),
        FREE,
    ),
]  # fmt: skip

_GATEWAYS = (
    {"Kind": "ingress-gateway", "Name": "gi", "Listeners": [
        {"Port": 81, "Protocol": "http", "Services": [{"Name": "*"}]},
        {"Port": 82, "Protocol": "tcp", "Services": [{"Name": "gt"}]}]},
    {"Kind": "terminating-gateway", "Name": "gx", "Services": [{"Name": "*", "CAFile": "c"}]},
)  # fmt: skip


def _service(name: str, **more: Any) -> Step:
    body = {
        "Node": "gw-node", "Address": "10.0.0.1", "SkipNodeUpdate": False,
        "Service": {"ID": name, "Service": name, "Port": 1, **more},
    }  # fmt: skip
    return Step("PUT", "/v1/catalog/register", json.dumps(body).encode())


GATEWAYS = [
    Story(
        "what gateways are linked to",
        (
            *map(_put, (*_http("gh"), *_GATEWAYS)),
            _service("gh"),
            _service("gh-proxy", Kind="connect-proxy", Proxy={"DestinationServiceName": "gh"}),
            _service("gt"),
            _service("gt", ID="native", Connect={"Native": True}),
            _service("gi", Kind="ingress-gateway"),
            _service("gx", Kind="terminating-gateway"),
            *(
                Step("GET", path)
                for path in (
                    "/v1/catalog/gateway-services/gi",
                    "/v1/catalog/gateway-services/gx",
                    "/v1/health/ingress/gh",
                    "/v1/health/ingress/gt",
                    "/v1/health/ingress/none",
                    "/v1/health/connect/gh",
                    "/v1/health/connect/gt",
                    "/v1/health/connect/gi",
                    "/v1/catalog/connect/gt",
                )
            ),
            Step("PUT", "/v1/catalog/deregister", b'{"Node": "gw-node"}'),
            Step("GET", "/v1/catalog/gateway-services/gi"),
            Step("GET", "/v1/catalog/gateway-services/gx"),
            *_delete("ingress-gateway/gi", "terminating-gateway/gx", "service-defaults/gh"),
        ),
        FREE,
    ),
]

FINE = [
    Story(
        "chains: fine points",
        (
            _put({"Kind": "service-resolver", "Name": "Fine"}),
            Step("GET", "/v1/discovery-chain/fine"),
            _put({"Kind": "service-defaults", "Name": "fine", "MeshGateway": {"Mode": "local"}}),
            Step("GET", "/v1/discovery-chain/FINE?compile-dc=dc9"),
            Step("GET", "/v1/discovery-chain/fine?ns=x&index=x"),
            Step("GET", "/v1/discovery-chain/fine?ns=x"),
            Step("POST", "/v1/discovery-chain/fine?ns=x", b"{"),
            Step("POST", "/v1/discovery-chain/fine", b'{"OverrideConnectTimeout":-1}'),
            *_delete("service-resolver/fine", "service-defaults/fine"),
            _put({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": 1}}),
            Step("GET", "/v1/discovery-chain/fine"),
            *_delete("proxy-defaults/global"),
        ),
        FREE,
    ),
]

STORIES = [*ENTRIES, *CHAINS, *SURFACE, *GATEWAYS, *FINE]
