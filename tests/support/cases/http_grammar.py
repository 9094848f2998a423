"""Requests by a grammar of the whole API: every route, every member of every body, odd and plain.

``http_cases_generated`` has typical requests; this module has unusual ones. Bodies are described
member by member, each with the values it may have, and most of them get one oddity at most, so that
one refusal does not hide the next. The same seed makes the same stories.
"""

from __future__ import annotations

import base64
import gzip
import json
import re
from collections.abc import Callable, Mapping
from random import Random
from typing import Any
from urllib.parse import quote

from support.differential import Step, Story

NAMES = ["gr-a", "gr-a", "gr-b", "gr-b", "GR-A", "gr-c", "gr é", "gr/x", "gr.y", "gr_z"]
NODES = ["grn1", "grn1", "grn2", "GRN1", "grn-none", "n1"]
KEYS = ["gr/a", "gr/a", "gr/b", "gr/b/c", "gr", "gr/é", "gr/a b", "gr/x+y", "gr/%", "gr/?", "gr/a/"]
IDS = ["11111111-1111-1111-1111-111111111111", "22222222-2222-2222-2222-22222222222A", "nope", ""]
TEXTS = ["", "x", " ", "é", "日本", "a/b", "<b>&amp;", "%s",
         "x" * 600, "😀", "${name.full}", "\x00", "*", "a.b", "A", "null", "0"]  # fmt: skip
DURATIONS = ["10s", "1m", "1h30m", "0s", "-1s", "10", "x", "", "90.5s", "1d", 6e11, 5e9, 0, -1,
             None, "1h1h", "+50s", "9999999h", " 5s"]  # fmt: skip
NUMBERS = [0, 1, 80, -1, 65535, 65536, 2**31, 2**63, 2**64, 1.5, "80", "x", None, True, 1e3, -0.0]
FLAGS = [True, False, True, False, "true", 1, 0, None, "x"]

Value = Callable[[Random], Any]


def one(*values: Any) -> Value:
    """One of these."""
    return lambda rng: rng.choice(values)


def odd(plain: list[Any], strange: list[Any]) -> Value:
    """One of ``plain`` as a rule."""
    return lambda rng: rng.choice(strange if rng.random() < 0.06 else plain)


NAME = odd(NAMES, TEXTS)
NODE = odd(NODES[:3], ["", "é", "a b", "a/b", "x" * 600, "😀", "*", "a.b", "null"])
TEXT = odd(["", "x", "y"], TEXTS)
BOOL = odd([True, False], FLAGS)
PORT = odd([0, 80, 8080], NUMBERS)
INDEX = odd([0, 1], NUMBERS)
DURATION = odd(["10s", "1m", "1h"], DURATIONS)
ADDRESS = odd(["10.0.0.1", "10.0.0.2", "::1", "db.example"], ["", "0.0.0.0", "::", "x y", 5])


def some(value: Value, maximum: int = 3) -> Value:
    """A list of them, or none."""

    def made(rng: Random) -> Any:
        if rng.random() < 0.1:
            return rng.choice([None, [], {}, "x"])
        return [value(rng) for _ in range(rng.randint(0, maximum))]

    return made


def mapped(value: Value, *names: str) -> Value:
    """A map to them."""

    def made(rng: Random) -> Any:
        if rng.random() < 0.1:
            return rng.choice([None, {}, [], {"": ""}, "x"])
        return {name: value(rng) for name in names if rng.random() < 0.6}

    return made


def record(fields: Mapping[str, Value], *always: str, chance: float = 0.4) -> Value:
    """An object: ``always`` these members, and others by chance."""

    def made(rng: Random) -> Any:
        return {
            name: value(rng)
            for name, value in fields.items()
            if name in always or rng.random() < chance
        }

    return made


TAGS = some(odd(["a", "b", "B", "v1"], TEXTS))
META = mapped(TEXT, "k", "v", "a-b", "consul-x")
WEIGHTS = record({"Passing": odd([1, 3], NUMBERS), "Warning": odd([1, 2], NUMBERS)})
TAGGED = mapped(record({"Address": ADDRESS, "Port": PORT}, chance=0.9), "lan", "wan", "lan_ipv4")
GATEWAY = record({"Mode": odd(["local", "remote", "none", ""], TEXTS)})
EXPOSE = record(
    {
        "Checks": BOOL,
        "Paths": some(
            record({"Path": one("/x", "x", ""), "ListenerPort": PORT, "LocalPathPort": PORT,
                    "Protocol": one("http", "http2", "", "tcp"), "ParsedFromCheck": BOOL},
                   chance=0.8), 2),
    }
)  # fmt: skip
UPSTREAM = record(
    {
        "DestinationName": NAME,
        "DestinationType": odd(["", "service", "prepared_query"], TEXTS),
        "LocalBindPort": odd([9001, 9002], NUMBERS),
        "LocalBindAddress": odd(["127.0.0.1", ""], TEXTS),
        "Datacenter": odd(["", "dc1"], TEXTS),
        "Config": mapped(one(1, "x", True, None, 1.5, [1], {"a": 1}), "protocol", "b"),
        "MeshGateway": GATEWAY,
    },
    "DestinationName",
    "LocalBindPort",
)
PROXY = record(
    {
        "DestinationServiceName": NAME,
        "DestinationServiceID": NAME,
        "LocalServiceAddress": ADDRESS,
        "LocalServicePort": PORT,
        "Config": mapped(one(1, "x", True, None, 1.5, [1], {"a": 1}), "protocol", "b"),
        "Upstreams": some(UPSTREAM, 2),
        "MeshGateway": GATEWAY,
        "Expose": EXPOSE,
    },
    "DestinationServiceName",
)
CHECK_KIND: list[dict[str, Value]] = [
    {"TTL": DURATION},
    {"TTL": DURATION},
    {"HTTP": one("http://127.0.0.1:1/", "x"), "Interval": one("1h", "5h"), "Timeout": DURATION,
     "Method": TEXT, "Header": mapped(some(TEXT, 2), "A", "b"), "Body": TEXT},
    {"TCP": one("127.0.0.1:1", "x"), "Interval": one("1h")},
    {"GRPC": one("127.0.0.1:1/x"), "Interval": one("1h"), "GRPCUseTLS": BOOL},
    {"AliasService": NAME},  # with a node, Consul waits for ever or ends
    {"Args": some(TEXT), "Interval": one("1h")},
    {"DockerContainerID": TEXT, "Shell": TEXT, "Args": some(TEXT), "Interval": one("1h")},
    {"Interval": DURATION, "TTL": DURATION, "HTTP": TEXT},
]  # fmt: skip
CHECK_MORE: dict[str, Value] = {
    "Notes": TEXT,
    "Status": odd(["passing", "warning", "critical", ""], TEXTS),
    "TLSSkipVerify": BOOL,
    "SuccessBeforePassing": odd([0, 1, 2], NUMBERS),
    "FailuresBeforeCritical": odd([0, 1, 2], NUMBERS),
    "DeregisterCriticalServiceAfter": DURATION,
    "OutputMaxSize": odd([0, 100], NUMBERS),
}


def check(**more: Value) -> Value:
    """A check's definition of any kind."""

    def made(rng: Random) -> Any:
        kind = record(rng.choice(CHECK_KIND), chance=0.85)(rng)
        return {**record(more, chance=0.8)(rng), **kind, **record(CHECK_MORE, chance=0.15)(rng)}

    return made


SERVICE_CHECK = check(Name=TEXT, CheckID=odd(["", "gr-c1", "gr-c2"], TEXTS))
SERVICE_FIELDS: dict[str, Value] = {
    "Name": NAME,
    "ID": odd(["", "gr-1", "gr-2"], TEXTS),
    "Tags": TAGS,
    "Port": PORT,
    "Address": ADDRESS,
    "Meta": META,
    "TaggedAddresses": TAGGED,
    "EnableTagOverride": BOOL,
    "Weights": WEIGHTS,
    "Token": TEXT,
}
SIDECAR = record({**SERVICE_FIELDS, "Proxy": PROXY, "Check": SERVICE_CHECK}, chance=0.15)
SERVICE = record(
    {
        **SERVICE_FIELDS,
        "Check": SERVICE_CHECK,
        "Checks": some(SERVICE_CHECK),
        "Kind": odd(["", "", "", "connect-proxy", "mesh-gateway", "ingress-gateway"], TEXTS),
        "Proxy": PROXY,
        "Connect": record({"Native": BOOL, "SidecarService": SIDECAR}, chance=0.5),
    },
    "Name",
    chance=0.25,
)
CATALOG_SERVICE = record(
    {
        "ID": odd(["gr-1", "gr-2", "gr-3"], TEXTS),
        "Service": NAME,
        "Kind": odd(["", "", "connect-proxy", "ingress-gateway"], TEXTS),
        "Tags": TAGS,
        "Port": PORT,
        "Address": ADDRESS,
        "Meta": META,
        "TaggedAddresses": TAGGED,
        "EnableTagOverride": BOOL,
        "Weights": WEIGHTS,
        "Proxy": PROXY,
        "Connect": record({"Native": BOOL}),
        "ModifyIndex": INDEX,
        "CreateIndex": INDEX,
    },
    "Service",
    "ID",
    chance=0.25,
)
DEFINITION: dict[str, Value] = {
    "Interval": DURATION, "Timeout": DURATION, "HTTP": TEXT, "TCP": TEXT, "Method": TEXT,
    "Header": mapped(some(TEXT, 2), "A"), "Body": TEXT, "TLSSkipVerify": BOOL,
    "DeregisterCriticalServiceAfter": DURATION,
}  # fmt: skip
CATALOG_CHECK = record(
    {
        "Node": odd(["", ""], NODES),
        "CheckID": odd(["gr-c1", "gr-c2"], TEXTS),
        "Name": TEXT,
        "Status": odd(["passing", "warning", "critical"], TEXTS),
        "Notes": TEXT,
        "Output": TEXT,
        "ServiceID": odd(["", "gr-1", "gr-2"], TEXTS),
        "ServiceName": odd([""], NAMES),
        "ServiceTags": TAGS,
        "Type": TEXT,
        "Definition": record(
            {**DEFINITION, "TTL": DURATION, "GRPC": TEXT, "GRPCUseTLS": BOOL, "AliasNode": TEXT,
             "AliasService": TEXT, "DockerContainerID": TEXT, "Shell": TEXT,
             "ScriptArgs": some(TEXT), "OutputMaxSize": odd([0, 9], NUMBERS)}, chance=0.2),
    },
    "CheckID",
    "Status",
)  # fmt: skip
NODE_FIELDS: dict[str, Value] = {
    "ID": odd(["", "", IDS[0]], IDS),
    "Node": NODE,
    "Address": ADDRESS,
    "Datacenter": odd(["", "dc1"], TEXTS),
    "TaggedAddresses": mapped(ADDRESS, "lan", "wan"),
}
REGISTER = record(
    {
        **NODE_FIELDS,
        "NodeMeta": META,
        "SkipNodeUpdate": BOOL,
        "Service": CATALOG_SERVICE,
        "Check": CATALOG_CHECK,
        "Checks": some(CATALOG_CHECK, 2),
    },
    "Node",
    "Address",
)
QUERY = record(
    {
        "Name": odd(["gr-q", "gr-q2", ""], TEXTS),
        "Session": odd([""], IDS),
        "Token": TEXT,
        "ID": odd([""], IDS),
        "Template": record(
            {"Type": odd(["name_prefix_match", "name_prefix_match", ""], TEXTS),
             "Regexp": one("^gr-(.+)$", "^gr-q-(.*?)-(.*?)$", "(", ""),
             "RemoveEmptyTags": BOOL}),
        "Service": record(
            {
                "Service": odd([*NAMES[:4], "${name.suffix}", "gr-${match(1)}"], TEXTS),
                "Failover": record({"NearestN": odd([0, 1], NUMBERS), "Datacenters": some(TEXT)}),
                "OnlyPassing": BOOL,
                "IgnoreCheckIDs": some(one("gr-c1", "x")),
                "Near": odd(["", "_agent", "grn1"], TEXTS),
                "Tags": some(one("a", "!b", "", "${match(2)}", "${name.prefix}")),
                "NodeMeta": META,
                "ServiceMeta": META,
                "Connect": BOOL,
            },
            "Service",
            chance=0.2,
        ),
        "DNS": record({"TTL": DURATION}),
    },
    "Name",
    "Service",
    chance=0.12,
)  # fmt: skip
VERBS = ["set", "get", "cas", "delete", "delete-cas"]
KV_OP = record(
    {
        "Verb": odd([*VERBS, "lock", "unlock", "get-tree", "check-index", "check-session",
                     "check-not-exists", "delete-tree"], ["", "x", "GET", "get-or-else", 5]),
        "Key": odd(KEYS, TEXTS),
        "Value": odd(["eA==", "", None], ["%", "eA", 5, "eA=\n=", "_-=="]),
        "Flags": odd([0, 7], NUMBERS),
        "Index": INDEX,
        "Session": odd([""], IDS),
    },
    "Verb",
    "Key",
)  # fmt: skip
VERB = odd(VERBS, ["", "x", "SET", 5, "lock"])
NODE_OP = record(
    {"Verb": VERB, "Node": record({**NODE_FIELDS, "Meta": META, "ModifyIndex": INDEX}, "Node")},
    chance=0.97,
)
PLAIN_SERVICE = record(  # of the rest, Consul's transactions know nothing
    {"ID": odd(["gr-1", "gr-2", "gr-3"], TEXTS), "Service": NAME, "Tags": TAGS, "Port": PORT,
     "Address": ADDRESS, "Meta": META, "EnableTagOverride": BOOL, "Weights": WEIGHTS,
     "ModifyIndex": INDEX},
    "Service",
    "ID",
)  # fmt: skip
SERVICE_OP = record({"Verb": VERB, "Node": NODE, "Service": PLAIN_SERVICE}, chance=0.97)
CHECK_OP = record(
    {
        "Verb": odd(["set", "get", "delete"], ["", "x", "SET", 5, "lock"]),
        "Check": lambda rng: {
            **CATALOG_CHECK(rng),
            "Definition": record(DEFINITION, chance=0.2)(rng),
            "Node": "grn1",
        },
    },
    chance=0.97,
)


def operation(rng: Random) -> Any:
    """One step of a transaction."""
    kind, made = rng.choice(
        [("KV", KV_OP), ("KV", KV_OP), ("Node", NODE_OP), ("Service", SERVICE_OP),
         ("Check", CHECK_OP)]
    )  # fmt: skip
    if rng.random() < 0.03:
        return rng.choice([{}, {"KV": None}, {"Session": {}}, {"KV": KV_OP(rng), "Node": {}}])
    return {kind: made(rng)}


INTENTION = record(
    {
        "SourceName": odd([*NAMES[:4], "*"], TEXTS),
        "DestinationName": odd([*NAMES[:4], "*"], TEXTS),
        "SourceNS": one("", "", "default", "eng", "*"),
        "DestinationNS": one("", "", "default", "eng", "*"),
        "Action": odd(["allow", "deny"], TEXTS),
        "SourceType": odd(["consul", ""], TEXTS),
        "Description": TEXT,
        "Meta": META,
        "ID": odd([""], IDS),
        "Precedence": INDEX,
    },
    "SourceName",
    "DestinationName",
    "Action",
    chance=0.2,
)
SESSION = record(
    {
        "Name": TEXT,
        "Node": odd(["grn1", "n1", ""], NODES),
        "TTL": odd(["10s", "1h", ""], DURATIONS),
        "LockDelay": odd(["0s", "1s"], DURATIONS),
        "Behavior": odd(["release", "delete", ""], TEXTS),
        "Checks": some(one("gr-c1", "serfHealth"), 1),
        "NodeChecks": some(one("gr-c1", "serfHealth"), 1),
        "ServiceChecks": some(record({"ID": one("gr-c1", "x"), "Namespace": one("", "x")}), 1),
        "ID": odd([""], IDS),
        "Extra": TEXT,
    },
    chance=0.25,
)
COORDINATE = record(
    {
        "Node": NODE,
        "Segment": odd([""], TEXTS),
        "Coord": record(
            {"Vec": odd([[0.1] * 8], [[], None, [1], [0.1] * 9, ["x"]]), "Error": one(1.5, 0, -1),
             "Height": one(1e-5, 0), "Adjustment": one(0, 0.1)}, "Vec", chance=0.9),
    },
    "Node",
    "Coord",
)  # fmt: skip

SPLIT = record({"Weight": odd([50, 100], [0, 33.333, -1, "x", 0.001]), "Service": NAME,
                "ServiceSubset": one("", "v1")}, "Weight", chance=0.6)  # fmt: skip
ROUTE = record(
    {
        "Match": record({"HTTP": record(
            {"PathExact": one("/a", "a", ""), "PathPrefix": one("/p", "p", ""),
             "PathRegex": one("", "/x.*", "(a)"), "Methods": some(one("GET", "get", "X")),
             "Header": some(record({"Name": TEXT, "Exact": TEXT, "Present": BOOL,
                                    "Regex": one("", "a.*", 1), "Prefix": TEXT,
                                    "Suffix": TEXT, "Invert": BOOL}), 2),
             "QueryParam": some(record({"Name": TEXT, "Exact": TEXT, "Present": BOOL}), 2)},
            chance=0.3)}, chance=0.9),
        "Destination": record(
            {"Service": NAME, "ServiceSubset": one("", "v1"), "PrefixRewrite": one("", "/", "x"),
             "RequestTimeout": DURATION, "NumRetries": odd([0, 3], NUMBERS),
             "RetryOnConnectFailure": BOOL,
             "RetryOnStatusCodes": some(odd([500, 503], NUMBERS))}, chance=0.3),
    },
    chance=0.8,
)  # fmt: skip
LISTENER = record(
    {"Port": odd([8080, 8081], NUMBERS), "Protocol": one("http", "tcp", "", "grpc", "x"),
     "Services": some(record({"Name": one("gr-a", "gr-b", "*", ""),
                              "Hosts": some(one("a.b", "*", "x y", ""), 2),
                              "Meta": META}, "Name"), 2)},
    chance=0.95,
)  # fmt: skip
LINKED = record({"Name": one("gr-a", "gr-b", "*", ""), "CAFile": TEXT, "CertFile": TEXT,
                 "KeyFile": TEXT, "SNI": TEXT}, "Name", chance=0.2)  # fmt: skip
KINDS: dict[str, dict[str, Value]] = {
    "service-defaults": {
        "Protocol": odd(["http", "http", "tcp", "grpc", "http2"], TEXTS), "MeshGateway": GATEWAY,
        "Expose": EXPOSE, "ExternalSNI": TEXT},
    "proxy-defaults": {"Config": mapped(one("http", "tcp", 1, {"a": [1]}), "protocol", "x"),
                       "MeshGateway": GATEWAY, "Expose": EXPOSE},
    "service-resolver": {
        "DefaultSubset": one("", "v1", "x"),
        "Subsets": mapped(record({"Filter": one("", "Service.Meta.v == 1", "Service.ID==1"),
                                  "OnlyPassing": BOOL}), "v1", "v2"),
        "Redirect": record({"Service": NAME, "ServiceSubset": one("", "v1"),
                            "Datacenter": one("", "dc1", "dc2")}),
        "Failover": mapped(record({"Service": NAME, "ServiceSubset": one("", "v1"),
                                   "Datacenters": some(one("dc1", "dc2"))}), "*"),
        "ConnectTimeout": DURATION},
    "service-splitter": {"Splits": some(SPLIT)},
    "service-router": {"Routes": some(ROUTE, 2)},
    "ingress-gateway": {"TLS": record({"Enabled": BOOL}), "Listeners": some(LISTENER, 2)},
    "terminating-gateway": {"Services": some(LINKED, 2)},
    "bogus": {},
}  # fmt: skip


def entry(rng: Random) -> Any:
    """A config entry."""
    kind = rng.choice(list(KINDS))
    name = "global" if kind == "proxy-defaults" else NAME(rng)
    own = record(KINDS[kind], chance=0.45)(rng)
    more = record({"Meta": META, "Namespace": one("x"), "Bogus": TEXT}, chance=0.03)
    return {"Kind": kind, "Name": name, **own, **more(rng)}


AUTOPILOT = record(
    {
        "CleanupDeadServers": BOOL,
        "LastContactThreshold": odd(["200ms", "300ms"], DURATIONS),
        "MaxTrailingLogs": odd([250, 300], NUMBERS),
        "MinQuorum": odd([0], NUMBERS),
        "ServerStabilizationTime": DURATION,
        "RedundancyZoneTag": odd([""], TEXTS),
        "DisableUpgradeMigration": BOOL,
        "UpgradeVersionTag": odd([""], TEXTS),
        "CreateIndex": INDEX,
    },
    chance=0.6,
)

WRITES: list[tuple[int, str, str, Value]] = [
    (1, "PUT", "/v1/operator/autopilot/configuration", AUTOPILOT),
    (1, "PUT", "/v1/operator/keyring", record({"Key": odd(["x", ""], TEXTS)}, chance=0.9)),
    (1, "PUT", "/v1/internal/acl/authorize", some(record({"Resource": TEXT, "Access": TEXT}))),
    (12, "PUT", "/v1/catalog/register", REGISTER),
    (4, "PUT", "/v1/catalog/deregister", record(
        {"Node": NODE, "ServiceID": odd(["gr-1", "gr-2"], TEXTS),
         "CheckID": odd(["gr-c1"], TEXTS), "Datacenter": one("", "dc1", "dc2")}, "Node")),
    (12, "PUT", "/v1/agent/service/register", SERVICE),
    (5, "PUT", "/v1/agent/check/register", check(
        Name=odd(["gr check", "x"], TEXTS), ID=odd(["gr-c1", "gr-c2", ""], TEXTS),
        ServiceID=odd(["", "", "gr-1"], TEXTS))),
    (2, "PUT", "/v1/agent/check/update/gr-c1", record(
        {"Status": odd(["passing", "warning", "critical"], TEXTS), "Output": TEXT}, "Status")),
    (8, "PUT", "/v1/txn", some(operation, 4)),
    (6, "POST", "/v1/query", QUERY),
    (2, "PUT", "/v1/query/{id}", QUERY),
    (6, "POST", "/v1/connect/intentions", INTENTION),
    (2, "PUT", "/v1/connect/intentions/{id}", INTENTION),
    (5, "PUT", "/v1/session/create", SESSION),
    (2, "PUT", "/v1/coordinate/update", COORDINATE),
    (14, "PUT", "/v1/config", entry),
    (2, "POST", "/v1/discovery-chain/{name}", record(
        {"OverrideMeshGateway": GATEWAY, "OverrideProtocol": one("", "http", "tcp", "x"),
         "OverrideConnectTimeout": DURATION, "Datacenter": one("", "dc1")})),
    (1, "POST", "/v1/agent/connect/authorize", record(
        {"Target": NAME, "ClientCertURI": one(
            "spiffe://x.consul/ns/default/dc/dc1/svc/gr-a", "x", "", "spiffe://x/ns/a/dc/b/svc/c"),
         "ClientCertSerial": one("", "a:b")}, chance=0.9)),
]  # fmt: skip

SERVICE_READ = ["filter=S", "tag=a", "tag=", "tag=A&tag=b", "node-meta=k:x", "near=_agent",
                "near=grn1", "cached"]  # fmt: skip
READS: list[tuple[int, str, list[str]]] = [
    (10, "/v1/kv/{key}", ["recurse", "keys", "raw", "separator=/", "separator=a", "seperator=/",
                          "recurse=false", "keys=0", "raw=1"]),
    (2, "/v1/catalog/nodes", ["filter=N", "node-meta=k:x", "near=grn1"]),
    (2, "/v1/catalog/services", ["node-meta=k:x", "cached"]),
    (5, "/v1/catalog/service/{name}", SERVICE_READ),
    (2, "/v1/catalog/connect/{name}", SERVICE_READ),
    (3, "/v1/catalog/node/{node}", ["filter=A"]),
    (3, "/v1/catalog/node-services/{node}", ["filter=A"]),
    (2, "/v1/catalog/gateway-services/{name}", []),
    (1, "/v1/catalog/datacenters", []),
    (2, "/v1/health/node/{node}", ["filter=C"]),
    (2, "/v1/health/checks/{name}", ["filter=C", "node-meta=k:x", "near=grn1"]),
    (2, "/v1/health/state/{state}", ["filter=C", "node-meta=k:x"]),
    (6, "/v1/health/service/{name}", ["filter=H", "passing", "passing=x", *SERVICE_READ[1:]]),
    (2, "/v1/health/connect/{name}", ["filter=H", "passing", *SERVICE_READ[1:]]),
    (2, "/v1/health/ingress/{name}", ["filter=H", "passing"]),
    (1, "/v1/session/list", []),
    (1, "/v1/session/node/{node}", []),
    (1, "/v1/session/info/{id}", []),
    (2, "/v1/query", []),
    (1, "/v1/query/{id}", []),
    (3, "/v1/query/{query}/execute", ["limit=1", "limit=-1", "limit=x", "connect=true", "near=n1",
                                      "limit=0", "connect", "cached"]),
    (2, "/v1/query/{query}/explain", []),
    (2, "/v1/connect/intentions", []),
    (1, "/v1/connect/intentions/{id}", []),
    (2, "/v1/connect/intentions/match", ["by=source", "by=destination", "name=gr-a", "name=gr-b",
                                         "name=default/gr-a", "name=eng/gr-a", "name=*/*",
                                         "name=a/b/c", "name=*"]),
    (2, "/v1/connect/intentions/check", ["source=gr-a", "destination=gr-b", "source=eng/gr-a",
                                         "destination=eng/gr-b", "source=default/gr-a",
                                         "source-type=consul", "source-type=x"]),
    (3, "/v1/config/{kind}", []),
    (5, "/v1/config/{kind}/{name}", []),
    (4, "/v1/discovery-chain/{name}", ["compile-dc=dc1", "compile-dc=x", "cached"]),
    (2, "/v1/agent/services", ["filter=A"]),
    (3, "/v1/agent/checks", ["filter=C"]),
    (2, "/v1/agent/service/{sid}", ["hash=x", "wait=x"]),
    (2, "/v1/agent/health/service/id/{sid}", ["format=text", "format=x"]),
    (2, "/v1/agent/health/service/name/{name}", ["format=text"]),
    (1, "/v1/agent/members", ["wan=1", "segment=x", "wan"]),
    (1, "/v1/internal/ui/services", ["filter=U", "near=n1"]),
    (1, "/v1/internal/ui/nodes", ["filter=N"]),
    (1, "/v1/internal/ui/node/{node}", []),
    (1, "/v1/internal/ui/gateway-services-nodes/{name}", []),
    (1, "/v1/internal/federation-state/none", []),  # the others lag behind, with Consul
    (1, "/v1/coordinate/node/{node}", ["segment=x", "segment="]),
    (1, "/v1/coordinate/nodes", ["segment=x"]),
    (1, "/v1/event/list", ["name=gr-a", "node=x", "service=x", "tag=x"]),
    (1, "/v1/status/peers", []),
    (1, "/v1/status/leader", []),
    (1, "/v1/operator/autopilot/configuration", []),
    (1, "/v1/operator/raft/configuration", []),
    (1, "/v1/operator/keyring", ["relay-factor=1", "relay-factor=9", "local-only=true",
                                 "local-only=x", "local-only"]),
    (1, "/v1/coordinate/datacenters", []),
    (1, "/v1/agent/connect/ca/leaf/{name}", []),
    (1, "/v1/acl/{acl}", []),
]  # fmt: skip
ACTS: list[tuple[int, str, str, list[str]]] = [
    (8, "PUT", "/v1/kv/{key}", ["flags=5", "flags=", "flags=18446744073709551615", "flags=-1",
                                "cas=0", "cas=1", "cas=", "cas=x", "acquire=x", "release=x",
                                "acquire=", "recurse"]),
    (3, "DELETE", "/v1/kv/{key}", ["recurse", "cas=0", "cas=1", "cas=x", "keys"]),
    (3, "PUT", "/v1/agent/service/deregister/{sid}", []),
    (1, "PUT", "/v1/agent/check/deregister/{check}", []),
    (3, "PUT", "/v1/agent/check/{verb}/{check}", ["note=x", "note=%C3%A9", "note="]),
    (2, "PUT", "/v1/agent/service/maintenance/{sid}", ["enable=true", "enable=false", "enable=T",
                                                       "enable=x", "reason=a%20b"]),
    (2, "DELETE", "/v1/config/{kind}/{name}", []),
    (1, "DELETE", "/v1/query/{id}", []),
    (1, "DELETE", "/v1/connect/intentions/{id}", []),
    (1, "PUT", "/v1/session/destroy/{id}", []),
    (1, "PUT", "/v1/session/renew/{id}", []),
    (2, "PUT", "/v1/event/fire/{name}", ["node=x", "service=gr-a", "tag=a", "node=(", "dc=dc2"]),
    (1, "PUT", "/v1/agent/force-leave/{node}", ["prune"]),
    (2, "PUT", "/v1/agent/maintenance", ["enable=true", "enable=false", "enable=x", "enable",
                                         "reason=a%20b", "reason="]),
    (1, "PUT", "/v1/acl/{acl}", []),
    (1, "PUT", "/v1/agent/token/{name}", []),
    (1, "DELETE", "/v1/operator/raft/peer", ["id=x", "address=1.2.3.4:5"]),
]  # fmt: skip
FILTERS: dict[str, tuple[str, ...]] = {
    "N": ("Node", "Address", "Datacenter", "TaggedAddresses", "TaggedAddresses.lan", "Meta",
          "Meta.k", 'Meta["a-b"]'),
    "S": ("Node", "NodeMeta.k", "ServiceID", "ServiceName", "ServiceTags", "ServicePort",
          "ServiceMeta", "ServiceMeta.k", "ServiceKind", "ServiceAddress", "ServiceWeights.Passing",
          "ServiceEnableTagOverride", "ServiceProxy.DestinationServiceName",
          "ServiceConnect.Native", "ServiceTaggedAddresses.lan.Port", "ServiceProxy.Upstreams"),
    "A": ("Kind", "ID", "Service", "Tags", "Port", "Meta", "Meta.k", "Weights.Warning",
          "EnableTagOverride", "Proxy.Upstreams", "Proxy.Upstreams.DestinationName",
          "Proxy.LocalServicePort", "TaggedAddresses.lan.Address"),
    "C": ("Node", "CheckID", "Name", "Status", "Notes", "Output", "ServiceID", "ServiceName",
          "ServiceTags", "Type", "Definition"),
    "H": ("Node.Node", "Node.Meta.k", "Service.ID", "Service.Tags", "Service.Port", "Service.Meta",
          "Checks", "Checks.Status", "Checks.ServiceTags", "Service.Proxy.MeshGateway.Mode",
          "Node.TaggedAddresses"),
    "U": ("Name", "Kind", "Tags", "ChecksPassing"),
}  # fmt: skip
COMMON = [
    "dc=dc1", "dc=dc2", "dc=", "dc=dc1&dc=dc2", "stale", "consistent", "index=0",
    "index=1&wait=1ms", "index=x", "index=", "index=-1", "index=1e3", "index=0x10",
    "index=+1", "index=%201",
    "index=99999999&wait=1ms", "wait=1ms", "wait=x", "wait=5", "pretty", "pretty=0", "ns=x",
    "token=x", "token=", "max_stale=1s", "max_stale=x", "leader", "x=%zz", "%zz",
    "a;b", "a&&b", "=", "&", "x=1&x=2", "partition=default", "leader&stale", "stale&consistent",
    "cached", "cached&consistent", "cached&stale", "STALE", "filter", "filter=", "x=%00",
    "pretty&pretty", "st%61le", "index=0&index=x", "namespace=x", "datacenter=dc1",
]  # fmt: skip
HEADERS: list[dict[str, str]] = [
    {"Accept-Encoding": "gzip"},
    {"Accept-Encoding": "GZIP"},
    {"Accept-Encoding": "gzip;q=0"},
    {"Accept-Encoding": "gzip; q=1.0"},
    {"Accept-Encoding": "*"},
    {"Accept-Encoding": "identity, gzip"},
    {"X-Consul-Token": "nobody"},
    {"x-consul-token": ""},
    {"Authorization": "Bearer nobody"},
    {"Authorization": "bearer  a b"},
    {"Cache-Control": "max-age=0"},
    {"Cache-Control": "no-cache"},
    {"Cache-Control": "max-age=-1"},
    {"Cache-Control": "MAX-AGE=x"},
    {"Cache-Control": "stale-if-error=5,must-revalidate"},
    {"Content-Type": "application/x-www-form-urlencoded"},
    {"Content-Type": "multipart/form-data; boundary=x"},
    {"Content-Encoding": "gzip"},
    {"Accept": "text/plain; charset=utf-8"},
    {"Accept": "application/json"},
    {"X-Consul-Namespace": "x"},
    {"X-Consul-Index": "5"},
    {"X-HTTP-Method-Override": "DELETE"},
    {"If-None-Match": "*"},
    {"Range": "bytes=0-1"},
    {"Referer": "http://elsewhere"},
    {"Cookie": "a=b"},
    {"Upgrade": "h2c"},
    {"X-Forwarded-For": "10.0.0.1"},
    {"X-Consul-Token": "a b"},
    {"X-Consul-Partition": "x"},
    {"Cache-Control": "max-age=10", "Accept-Encoding": "gzip"},
    {"Accept-Encoding": "br, deflate"},
    {"TE": "trailers"},
]  # fmt: skip
ACL = ["tokens", "token", "token/self", "token/x", "token/x/clone", "policies", "policy",
       "policy/x", "policy/name/x", "roles", "role", "role/x", "role/name/x", "bootstrap", "login",
       "logout", "replication", "binding-rules", "binding-rule", "binding-rule/x", "auth-methods",
       "auth-method", "auth-method/x", "rules/translate", "rules/translate/x", "create", "update",
       "destroy/x", "info/x", "clone/x", "list", "nope", "", "oidc/auth-url"]  # fmt: skip
METHODS = ["PUT", "POST", "DELETE", "HEAD", "OPTIONS", "PATCH", "TRACE", "get", "FOO"]


def stories(seed: int, count: int, *, steps: int = 40) -> list[Story]:
    """``count`` stories of so many steps."""
    return [_story(Random(f"grammar {seed}.{at}"), f"{seed}.{at}", steps) for at in range(count)]


def _story(rng: Random, name: str, steps: int) -> Story:
    made: list[Step] = []
    kept: list[str] = []
    while len(made) < steps:
        luck = rng.random()
        if luck < 0.35:
            made.append(_write(rng, kept))
        elif luck < 0.5:
            made.append(_act(rng, kept))
        else:
            made.append(_read(rng, kept))
    return Story(name, tuple(made), free_indexes="an agent's changes reach the catalog later")


def _weighted(rng: Random, rows: list[Any]) -> Any:
    return rng.choices(rows, weights=[row[0] for row in rows])[0]


def _path(rng: Random, template: str, kept: list[str]) -> str:
    def quoted(text: str) -> str:
        return quote(text, safe="/" if rng.random() < 0.8 else "")

    known = f"{{{rng.choice(kept)}}}" if kept and rng.random() < 0.7 else rng.choice(IDS)
    parts = {
        "name": quoted(rng.choice(NAMES)),
        "node": quoted(rng.choice(NODES)),
        "key": quoted(rng.choice(KEYS)),
        "id": known,
        "query": known
        if rng.random() < 0.5
        else rng.choice(["gr-q", "gr-q2", "gr-x", "gr-q-a-b", "gr-a", "gr-qa", "GR-Q"]),
        "sid": rng.choice(["gr-1", "gr-2", "gr-a", "gr-b", "gr-a-sidecar-proxy", "none"]),
        "check": rng.choice(["gr-c1", "gr-c2", "service:gr-1", "service:gr-a", "none"]),
        "verb": rng.choice(["pass", "warn", "fail"]),
        "state": rng.choice(["any", "passing", "warning", "critical", "x", "ANY"]),
        "kind": rng.choice(list(KINDS)),
        "dc": rng.choice(["dc1", "dc2", "x"]),
        "acl": rng.choice(ACL),
    }
    path = template
    for part, text in parts.items():
        path = path.replace(f"{{{part}}}", text)
    if rng.random() < 0.03:
        path = rng.choice([path + "/", "/" + path, path.upper(), path + "/..", path + "%00",
                           path + "%zz", path.replace("/v1", "/v1/."), path.rpartition("/")[0],
                           path.rpartition("/")[0] + "/", path + "#x", path + "//", path + ";a=b",
                           path.replace("v1", "v%31"), path + "%2f", path + "+",
                           path + "%EF%BB%BF"])  # fmt: skip
    return path


def _query(rng: Random, own: list[str]) -> str:
    chosen = rng.sample(own, k=min(len(own), rng.choice([0, 0, 1, 1, 2, 3])))
    chosen += rng.sample(COMMON, k=rng.choice([0, 0, 0, 1, 1, 2]))
    rng.shuffle(chosen)
    shown = [
        f"filter={quote(_filter(rng, FILTERS[text[7:]]))}" if text[:7] == "filter=" and text[7:]
        else text
        for text in chosen
    ]  # fmt: skip
    return "?" + "&".join(shown) if shown else ""


def _filter(rng: Random, selectors: tuple[str, ...]) -> str:
    """An expression of the filter language, mostly a right one."""
    luck = rng.random()
    if luck < 0.15:
        parts = _filter(rng, selectors), rng.choice([" and ", " or "]), _filter(rng, selectors)
        return "".join(parts)
    if luck < 0.22:
        return f"not {_filter(rng, selectors)}"
    if luck < 0.28:
        return f"({_filter(rng, selectors)})"
    selector = rng.choice(selectors if rng.random() < 0.97 else ("Bogus", "a.b.c", "", "1"))
    value = rng.choice(["a", "gr-a", '"x"', "`^gr`", "80", "passing", "true", '""', "1.5", "-1"])
    form = rng.choice(
        ["{s} == {v}", "{s} != {v}", "{v} in {s}", "{v} not in {s}", "{s} contains {v}",
         "{s} not contains {v}", "{s} is empty", "{s} is not empty", "{s} matches {v}",
         "{s} not matches {v}", "{s}=={v}", "{s}"]
    )  # fmt: skip
    return form.format(s=selector, v=value)


def _headers(rng: Random) -> dict[str, str]:
    return rng.choice(HEADERS) if rng.random() < 0.25 else {}


def _read(rng: Random, kept: list[str]) -> Step:
    _, template, own = _weighted(rng, READS)
    method = rng.choice(METHODS) if rng.random() < 0.04 else "GET"
    body = b"{}" if method != "GET" or rng.random() < 0.02 else None
    return Step(method, _path(rng, template, kept) + _query(rng, own), body, _headers(rng))


def _act(rng: Random, kept: list[str]) -> Step:
    _, method, template, own = _weighted(rng, ACTS)
    body = rng.choice([b"", b"x", b"\x00\xff", "é".encode(), b"{}", b"x" * 700, b"\n"])
    path = _path(rng, template, kept) + _query(rng, own)
    return Step(method, path, body if method == "PUT" else None, _headers(rng))


def _write(rng: Random, kept: list[str]) -> Step:
    _, method, template, make = _weighted(rng, WRITES)
    keep = ""
    if template in {"/v1/query", "/v1/connect/intentions", "/v1/session/create"}:
        keep = f"k{len(kept)}"
        kept.append(keep)
    query = _query(rng, ["replace-existing-checks"]) if rng.random() < 0.1 else ""
    body, headers = _body(rng, make(rng)), _headers(rng)
    if rng.random() < 0.01:
        body, headers = gzip.compress(body, mtime=0), {"Content-Encoding": "gzip"}
    path = _path(rng, template, kept[:-1] if keep else kept) + query
    return Step(method, path, body, headers, keep=keep)


def _body(rng: Random, value: Any) -> bytes:
    """``value`` as JSON, one time in five with an oddity of form."""
    luck = rng.random()
    if luck < 0.8:
        return json.dumps(value, ensure_ascii=rng.random() < 0.5).encode("utf-8", "replace")
    if luck < 0.86:
        return json.dumps(_renamed(rng, value)).encode()
    text = json.dumps(value)
    return rng.choice(
        [
            text[: rng.randrange(len(text) + 1)],
            text + text,
            text + " x",
            "\ufeff" + text,
            f" \n{text}",
            text.replace("{", '{"Extra":1,', 1),
            text.replace(":", ":\n", 1),
            text.replace('"', "", 1),
            text.replace("}", ",}", 1),
            f"[{text}]",
            base64.b64encode(text.encode()).decode(),
            text.replace("{", "{/**/", 1),
            text.replace("true", "True").replace("false", "FALSE"),
            text.replace("80", "080", 1),
            text.replace("80", "8e1", 1),
            text.replace("x", "\\u0078", 1),
            text.replace("x", "\\x", 1),
            text.replace("x", "\x01", 1),
            '"x"', "1", "true", "[]", "{}", "", " ", "{",
        ]
    ).encode()  # fmt: skip


def _renamed(rng: Random, value: Any) -> Any:
    """``value`` with its members spelt in another way."""
    if isinstance(value, list):
        return [_renamed(rng, part) for part in value]
    if not isinstance(value, dict):
        return value
    how = rng.choice([str.lower, str.upper, _snake])
    return {
        (how(name) if rng.random() < 0.5 else name): _renamed(rng, part)
        for name, part in value.items()
    }


def _snake(name: str) -> str:
    return re.sub(r"(?<=[a-z])(?=[A-Z])", "_", name).lower()
