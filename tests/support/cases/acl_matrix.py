"""The requests and tokens of the ACL matrix, which compares two agents."""

from __future__ import annotations

import json
from typing import Any, Final

MANAGEMENT: Final = "11111111-0000-0000-0000-000000000001"
"""The token that may do everything."""


def _secret(number: int) -> str:
    return f"22222222-0000-0000-0000-{number:012}"


READ_ALL: Final = """
agent_prefix "" { policy = "read" }
event_prefix "" { policy = "read" }
key_prefix "" { policy = "read" }
keyring = "read"
node_prefix "" { policy = "read" }
operator = "read"
query_prefix "" { policy = "read" }
service_prefix "" { policy = "read" }
session_prefix "" { policy = "read" }
acl = "read"
"""

MIXED: Final = """
service "web" { policy = "write" intentions = "write" }
service "api" { policy = "read" }
node "n1" { policy = "read" }
node "n2" { policy = "write" }
key_prefix "a/" { policy = "read" }
key_prefix "a/b/" { policy = "deny" }
key "a/w" { policy = "write" }
query_prefix "q" { policy = "write" }
session "n1" { policy = "write" }
event "deploy" { policy = "write" }
"""

SERVICES_ONLY: Final = 'service_prefix "" { policy = "write" intentions = "write" }'
NODES_ONLY: Final = 'node_prefix "" { policy = "write" }'
AGENT: Final = """
agent "n1" { policy = "write" }
operator = "write"
keyring = "write"
"""

POLICIES: Final = {
    "read-all": READ_ALL,
    "mixed": MIXED,
    "services": SERVICES_ONLY,
    "nodes": NODES_ONLY,
    "agent": AGENT,
}

TOKENS: Final[dict[str, dict[str, Any]]] = {
    "empty": {},
    "web": {"ServiceIdentities": [{"ServiceName": "web"}]},
    "node": {"NodeIdentities": [{"NodeName": "n1", "Datacenter": "dc1"}]},
    **{name: {"Policies": [{"Name": name}]} for name in POLICIES},
}
"""The callers, besides the anonymous and an unknown token."""

SECRETS: Final = {
    "anonymous": "",
    "unknown": _secret(999),
    **{name: _secret(number) for number, name in enumerate(TOKENS, 1)},
}


def _json(value: Any) -> bytes:
    return json.dumps(value).encode()


def made() -> list[tuple[str, str, bytes]]:
    """The requests that make policies and tokens."""
    found = [
        ("PUT", "/v1/acl/policy", _json({"Name": name, "Rules": rules}))
        for name, rules in POLICIES.items()
    ]
    return found + [
        ("PUT", "/v1/acl/token", _json({"SecretID": SECRETS[name], "Description": name, **links}))
        for name, links in TOKENS.items()
    ]


def _instance(node: str, service: str, **more: Any) -> bytes:
    return _json(
        {
            "Node": node,
            "Address": "10.0.0.2",
            "Service": {"Service": service, "Port": 80, **more},
            "Check": {"Name": f"{service} alive", "ServiceID": service, "Status": "passing"},
        }
    )


def _intention(source: str, destination: str) -> bytes:
    return _json({"SourceName": source, "DestinationName": destination, "Action": "allow"})


DATA: Final = (
    ("PUT", "/v1/catalog/register", _instance("n2", "web")),
    ("PUT", "/v1/catalog/register", _instance("n2", "db")),
    ("PUT", "/v1/catalog/register", _instance("n3", "api")),
    ("PUT", "/v1/catalog/register", _json({"Node": "n3", "Address": "10.0.0.2",
        "Check": {"Name": "disk", "Status": "warning"}})),
    ("PUT", "/v1/kv/a/x", b"1"),
    ("PUT", "/v1/kv/a/w", b"1"),
    ("PUT", "/v1/kv/a/b/y", b"1"),
    ("PUT", "/v1/kv/b/z", b"1"),
    ("POST", "/v1/connect/intentions", _intention("web", "db")),
    ("POST", "/v1/connect/intentions", _intention("*", "api")),
    ("POST", "/v1/connect/intentions", _intention("db", "web")),
    ("POST", "/v1/connect/intentions", _intention("db", "cache")),
    ("PUT", "/v1/config", _json({"Kind": "service-defaults", "Name": "web", "Protocol": "http"})),
    ("PUT", "/v1/config", _json({"Kind": "service-defaults", "Name": "db", "Protocol": "tcp"})),
    ("PUT", "/v1/config", _json({"Kind": "proxy-defaults", "Name": "global"})),
    ("PUT", "/v1/config", _json({"Kind": "terminating-gateway", "Name": "way",
        "Services": [{"Name": "web"}, {"Name": "db"}]})),
    ("POST", "/v1/query", _json({"Name": "qweb", "Service": {"Service": "web"}})),
    ("POST", "/v1/query", _json({"Name": "other", "Service": {"Service": "db"}})),
    ("POST", "/v1/query", _json({"Name": "qheld", "Service": {"Service": "web"},
        "Token": MANAGEMENT})),
    ("PUT", "/v1/agent/service/register", _json({"Name": "web", "Port": 1,
        "Check": {"CheckID": "webttl", "TTL": "1h"}})),
    ("PUT", "/v1/agent/service/register", _json({"Name": "db", "Port": 2})),
    ("PUT", "/v1/agent/check/register", _json({"Name": "own", "TTL": "1h"})),
    ("PUT", "/v1/event/fire/deploy", b"x"),
    ("PUT", "/v1/event/fire/hidden", b"x"),
)  # fmt: skip
"""What there is to be seen. Bodies of who may do everything."""

_WEB: Final = "spiffe://11111111-2222-3333-4444-555555555555.consul/ns/default/dc/dc1/svc/web"
_ENTRY: Final = {"Kind": "service-defaults", "Protocol": "http"}

READS: Final = (
    "/v1/status/leader",
    "/v1/status/peers",
    "/v1/catalog/datacenters",
    "/v1/catalog/nodes",
    "/v1/catalog/services",
    "/v1/catalog/service/web",
    "/v1/catalog/service/db",
    "/v1/catalog/service/api",
    "/v1/catalog/connect/web",
    "/v1/catalog/node/n1",
    "/v1/catalog/node/n2",
    "/v1/catalog/node/n3",
    "/v1/catalog/node-services/n2",
    "/v1/catalog/node-services/n3",
    "/v1/catalog/gateway-services/way",
    "/v1/catalog/gateway-services/web",
    "/v1/health/node/n2",
    "/v1/health/node/n3",
    "/v1/health/checks/web",
    "/v1/health/checks/db",
    "/v1/health/service/web",
    "/v1/health/service/web?passing",
    "/v1/health/service/web?cached",
    "/v1/health/service/db",
    "/v1/health/connect/web",
    "/v1/health/ingress/web",
    "/v1/health/state/any",
    "/v1/health/state/any?stale",
    "/v1/agent/self",
    "/v1/agent/members",
    "/v1/agent/services",
    "/v1/agent/checks",
    "/v1/agent/service/web",
    "/v1/agent/service/db",
    "/v1/agent/service/nope",
    "/v1/agent/health/service/id/web",
    "/v1/agent/health/service/id/db",
    "/v1/agent/health/service/id/nope",
    "/v1/agent/health/service/name/web",
    "/v1/agent/health/service/name/db",
    "/v1/agent/health/service/name/nope",
    "/v1/agent/metrics",
    "/v1/agent/host",
    "/v1/agent/connect/ca/roots",
    "/v1/agent/connect/ca/leaf/web",
    "/v1/agent/connect/ca/leaf/db",
    "/v1/kv/a/x",
    "/v1/kv/a/x?raw",
    "/v1/kv/a/b/y",
    "/v1/kv/b/z",
    "/v1/kv/nope",
    "/v1/kv/?recurse",
    "/v1/kv/a/?recurse",
    "/v1/kv/b/?recurse",
    "/v1/kv/?keys",
    "/v1/kv/a/?keys",
    "/v1/kv/b/?keys",
    "/v1/kv/?keys&separator=/",
    "/v1/kv/a/?keys&separator=/",
    "/v1/session/list",
    "/v1/session/node/n1",
    "/v1/session/info/{session}",
    "/v1/session/info/33333333-0000-0000-0000-000000000000",
    "/v1/event/list",
    "/v1/event/list?name=hidden",
    "/v1/query",
    "/v1/query/{qweb}",
    "/v1/query/{other}",
    "/v1/query/{qheld}",
    "/v1/query/33333333-0000-0000-0000-000000000000",
    "/v1/query/qweb/execute",
    "/v1/query/other/execute",
    "/v1/query/qheld/execute",
    "/v1/query/nope/execute",
    "/v1/query/qweb/explain",
    "/v1/query/other/explain",
    "/v1/query/qheld/explain",
    "/v1/query/nope/explain",
    "/v1/coordinate/datacenters",
    "/v1/coordinate/nodes",
    "/v1/coordinate/node/nope",
    "/v1/connect/ca/roots",
    "/v1/connect/ca/configuration",
    "/v1/connect/intentions",
    "/v1/connect/intentions/{web-db}",
    "/v1/connect/intentions/{any-api}",
    "/v1/connect/intentions/{db-cache}",
    "/v1/connect/intentions/33333333-0000-0000-0000-000000000000",
    "/v1/connect/intentions/match?by=destination&name=web",
    "/v1/connect/intentions/match?by=source&name=web",
    "/v1/connect/intentions/match?by=destination&name=db",
    "/v1/connect/intentions/match?by=destination&name=web&name=db",
    "/v1/connect/intentions/check?source=db&destination=web",
    "/v1/connect/intentions/check?source=web&destination=db",
    "/v1/connect/intentions/check?source=web&destination=nope",
    "/v1/config/service-defaults",
    "/v1/config/",
    "/v1/config/service-defaults/web",
    "/v1/config/service-defaults/db",
    "/v1/config/service-defaults/nope",
    "/v1/config/proxy-defaults/global",
    "/v1/config/proxy-defaults",
    "/v1/config/terminating-gateway/way",
    "/v1/config/terminating-gateway",
    "/v1/discovery-chain/web",
    "/v1/discovery-chain/db",
    "/v1/operator/raft/configuration",
    "/v1/operator/autopilot/configuration",
    "/v1/operator/autopilot/health",
    "/v1/operator/keyring",
    "/v1/internal/ui/nodes",
    "/v1/internal/ui/node/n1",
    "/v1/internal/ui/node/n2",
    "/v1/internal/ui/services",
    "/v1/internal/ui/gateway-services-nodes/way",
    "/v1/internal/federation-states",
    "/v1/snapshot",
    "/v1/acl/replication",
    "/v1/acl/token/self",
    "/v1/acl/tokens",
    "/v1/acl/policies",
    "/debug/pprof/cmdline",
)

_NEVER: Final = "33333333-0000-0000-0000-000000000000"

WRITES: Final = (
    ("PUT", "/v1/catalog/register", _instance("n2", "web", Tags=["t"])),
    ("PUT", "/v1/catalog/register", _instance("n2", "db", Tags=["t"])),
    ("PUT", "/v1/catalog/register", _json({"Node": "n2", "Address": "10.0.0.9"})),
    ("PUT", "/v1/catalog/register", _json({"Node": "n2", "Address": "10.0.0.2"})),
    ("PUT", "/v1/catalog/register", _json({"Node": "n2", "Address": "10.0.0.2",
        "Check": {"Name": "disk", "Status": "passing"}})),
    ("PUT", "/v1/catalog/register", _json({"Node": "new", "Address": "10.0.0.3"})),
    ("PUT", "/v1/catalog/register", _json({"Node": "n2", "Address": "10.0.0.2",
        "Service": {"ID": "db", "Service": "web"}})),
    ("PUT", "/v1/catalog/register", _json({"Node": "n2", "Address": "10.0.0.2",
        "Service": {"ID": "spy", "Service": "web", "Kind": "connect-proxy", "Port": 1,
        "Proxy": {"DestinationServiceName": "db"}}})),
    ("PUT", "/v1/catalog/deregister", _json({"Node": "n2", "ServiceID": "web"})),
    ("PUT", "/v1/catalog/deregister", _json({"Node": "n2", "ServiceID": "nope"})),
    ("PUT", "/v1/catalog/deregister", _json({"Node": "n2", "CheckID": "web alive"})),
    ("PUT", "/v1/catalog/deregister", _json({"Node": "n2", "CheckID": "nope"})),
    ("PUT", "/v1/catalog/deregister", _json({"Node": "new"})),
    ("PUT", "/v1/catalog/deregister", _json({"Node": "nope"})),
    ("PUT", "/v1/kv/a/w", b"2"),
    ("PUT", "/v1/kv/a/x", b"2"),
    ("PUT", "/v1/kv/a/w?cas=0", b"2"),
    ("DELETE", "/v1/kv/a/x", b""),
    ("DELETE", "/v1/kv/a/?recurse", b""),
    ("PUT", "/v1/session/create", b"{}"),
    ("PUT", "/v1/session/create", _json({"Node": "n2", "Checks": []})),
    ("PUT", "/v1/session/renew/{session}", b""),
    ("PUT", f"/v1/session/renew/{_NEVER}", b""),
    ("PUT", f"/v1/session/destroy/{_NEVER}", b""),
    ("PUT", "/v1/session/destroy/{session}", b""),
    ("PUT", "/v1/event/fire/deploy", b"x"),
    ("PUT", "/v1/event/fire/hidden", b"x"),
    ("POST", "/v1/query", _json({"Name": "qnew", "Service": {"Service": "web"}})),
    ("POST", "/v1/query", _json({"Name": "new", "Service": {"Service": "web"}})),
    ("PUT", "/v1/query/{other}", _json({"Name": "qnow", "Service": {"Service": "web"}})),
    ("DELETE", "/v1/query/{other}", b""),
    ("DELETE", "/v1/query/{qweb}", b""),
    ("DELETE", f"/v1/query/{_NEVER}", b""),
    ("PUT", "/v1/coordinate/update", _json({"Node": "n2", "Coord": {"Vec": [0.0] * 8}})),
    ("PUT", "/v1/coordinate/update", _json({"Node": "n3", "Coord": {"Vec": [0.0] * 8}})),
    ("POST", "/v1/connect/intentions", _intention("api", "web")),
    ("POST", "/v1/connect/intentions", _intention("web", "api")),
    ("POST", "/v1/connect/intentions", _intention("web", "*")),
    ("PUT", "/v1/connect/intentions/{web-db}", _intention("web", "web")),
    ("DELETE", "/v1/connect/intentions/{web-db}", b""),
    ("DELETE", "/v1/connect/intentions/{db-web}", b""),
    ("DELETE", f"/v1/connect/intentions/{_NEVER}", b""),
    ("PUT", "/v1/config", _json({**_ENTRY, "Name": "web"})),
    ("PUT", "/v1/config", _json({**_ENTRY, "Name": "db"})),
    ("PUT", "/v1/config", _json({"Kind": "proxy-defaults", "Name": "global"})),
    ("PUT", "/v1/config", _json({"Kind": "service-resolver", "Name": "web",
        "Redirect": {"Service": "db"}})),
    ("PUT", "/v1/config", _json({"Kind": "service-resolver", "Name": "web",
        "Redirect": {"Service": "api"}})),
    ("PUT", "/v1/config", _json({"Kind": "ingress-gateway", "Name": "web",
        "Listeners": [{"Port": 1, "Services": [{"Name": "db"}]}]})),
    ("PUT", "/v1/config", _json({"Kind": "terminating-gateway", "Name": "web",
        "Services": [{"Name": "db"}]})),
    ("DELETE", "/v1/config/service-resolver/web", b""),
    ("DELETE", "/v1/config/service-resolver/db", b""),
    ("DELETE", "/v1/config/proxy-defaults/global", b""),
    ("PUT", "/v1/connect/ca/configuration", _json({"Provider": "consul", "Config": {}})),
    ("DELETE", "/v1/operator/raft/peer?id=nope", b""),
    ("PUT", "/v1/operator/autopilot/configuration", _json({"CleanupDeadServers": True})),
    ("PUT", "/v1/operator/keyring", _json({"Key": "x"})),
    ("PUT", "/v1/snapshot", b"x"),
    ("PUT", "/v1/txn", _json([{"KV": {"Verb": "get", "Key": "a/x"}},
        {"KV": {"Verb": "get", "Key": "b/z"}}])),
    ("PUT", "/v1/txn", _json([{"KV": {"Verb": "get", "Key": "nope"}}])),
    ("PUT", "/v1/txn", _json([{"KV": {"Verb": "get-tree", "Key": ""}}])),
    ("PUT", "/v1/txn", _json([{"KV": {"Verb": "get", "Key": "a/w"}},
        {"KV": {"Verb": "set", "Key": "b/z", "Value": "Mg=="}},
        {"KV": {"Verb": "set", "Key": "a/w", "Value": "Mg=="}}])),
    ("PUT", "/v1/txn", _json([{"KV": {"Verb": "get", "Key": "b/z"}},
        {"KV": {"Verb": "set", "Key": "a/w", "Value": "Mg=="}}])),
    ("PUT", "/v1/txn", _json([{"KV": {"Verb": "check-index", "Key": "b/z", "Index": 1}}])),
    ("PUT", "/v1/txn", _json([{"KV": {"Verb": "check-not-exists", "Key": "b/q"}}])),
    ("PUT", "/v1/txn", _json([{"Node": {"Verb": "get", "Node": {"Node": "n2"}}}])),
    ("PUT", "/v1/txn", _json([{"Node": {"Verb": "get", "Node": {"Node": "n3"}}}])),
    ("PUT", "/v1/txn", _json([{"Node": {"Verb": "set",
        "Node": {"Node": "n2", "Address": "10.0.0.2"}}}])),
    ("PUT", "/v1/txn", _json([{"Node": {"Verb": "delete", "Node": {"Node": "nope"}}}])),
    ("PUT", "/v1/txn", _json([{"Service": {"Verb": "set", "Node": "n2",
        "Service": {"ID": "web", "Service": "web"}}}])),
    ("PUT", "/v1/txn", _json([{"Service": {"Verb": "set", "Node": "n2",
        "Service": {"ID": "db", "Service": "db"}}}])),
    ("PUT", "/v1/txn", _json([{"Service": {"Verb": "get", "Node": "n2",
        "Service": {"ID": "db"}}}])),
    ("PUT", "/v1/txn", _json([{"Check": {"Verb": "set", "Check": {"Node": "n2", "CheckID": "c",
        "Name": "c", "Status": "passing"}}}])),
    ("PUT", "/v1/txn", _json([{"Check": {"Verb": "set", "Check": {"Node": "n2", "CheckID": "d",
        "Name": "d", "Status": "passing", "ServiceID": "web", "ServiceName": "web"}}}])),
    ("POST", "/v1/agent/connect/authorize", _json({"Target": "web", "ClientCertURI": _WEB})),
    ("POST", "/v1/agent/connect/authorize", _json({"Target": "db", "ClientCertURI": _WEB})),
    ("POST", "/v1/agent/connect/authorize", _json({"Target": "nope", "ClientCertURI": _WEB})),
    ("PUT", "/v1/agent/service/register", _json({"Name": "web", "Port": 1,
        "Check": {"CheckID": "webttl", "TTL": "1h"}})),
    ("PUT", "/v1/agent/service/register", _json({"ID": "db", "Name": "web", "Port": 1})),
    ("PUT", "/v1/agent/service/register", _json({"Name": "cache", "Port": 1})),
    ("PUT", "/v1/agent/service/deregister/nope", b""),
    ("PUT", "/v1/agent/service/deregister/db", b""),
    ("PUT", "/v1/agent/service/maintenance/web?enable=false", b""),
    ("PUT", "/v1/agent/service/maintenance/db?enable=false", b""),
    ("PUT", "/v1/agent/service/maintenance/nope?enable=true", b""),
    ("PUT", "/v1/agent/check/register", _json({"Name": "own2", "TTL": "1h"})),
    ("PUT", "/v1/agent/check/register", _json({"Name": "web2", "TTL": "1h", "ServiceID": "web"})),
    ("PUT", "/v1/agent/check/register", _json({"Name": "no2", "TTL": "1h", "ServiceID": "nope"})),
    ("PUT", "/v1/agent/check/pass/webttl", b""),
    ("PUT", "/v1/agent/check/pass/own", b""),
    ("PUT", "/v1/agent/check/pass/nope", b""),
    ("PUT", "/v1/agent/check/update/own", _json({"Status": "passing"})),
    ("PUT", "/v1/agent/check/deregister/nope", b""),
    ("PUT", "/v1/agent/check/deregister/own2", b""),
    ("PUT", "/v1/agent/check/deregister/web2", b""),
    ("PUT", "/v1/agent/maintenance?enable=false", b""),
    ("PUT", "/v1/agent/reload", b""),
    ("PUT", "/v1/agent/join/127.0.0.1:1", b""),
    ("PUT", "/v1/agent/force-leave/nope", b""),
    ("PUT", "/v1/agent/token/replication", _json({"Token": ""})),
    ("PUT", "/v1/agent/token/acl_replication_token", _json({"Token": ""})),
    ("PUT", "/v1/agent/token/nope", _json({"Token": ""})),
    ("POST", "/v1/internal/acl/authorize", _json([{"Resource": "key", "Access": "read",
        "Segment": "a/x"}, {"Resource": "operator", "Access": "write"}])),
    ("PUT", "/v1/acl/policy", _json({"Name": "more"})),
)  # fmt: skip

STATUS_ALONE: Final = frozenset(
    {
        "/v1/agent/self",
        "/v1/agent/metrics",
        "/v1/agent/host",
        "/v1/agent/members",
        "/v1/agent/connect/ca/roots",
        "/v1/agent/connect/ca/leaf/web",
        "/v1/agent/connect/ca/leaf/db",
        "/v1/connect/ca/roots",
        "/v1/operator/raft/configuration",
        "/v1/operator/autopilot/health",
        "/v1/coordinate/datacenters",
        "/v1/coordinate/nodes",
        "/v1/internal/federation-states",
        "/debug/pprof/cmdline",
    }
)
"""Details of the agent itself, which always differ."""

MADE_ANEW: Final = (
    "/v1/catalog/deregister",
    "/v1/kv/",
    "/v1/session/",
    "/v1/query",
    "/v1/connect/intentions",
    "/v1/agent/service/",
)
"""Where something may be gone after a request that is no GET."""

OF_SERVERS: Final = frozenset(
    {
        "/v1/connect/intentions/33333333-0000-0000-0000-000000000000",
        "/v1/config/",
        "/v1/operator/keyring",  # a client agent of Consul 1.8.7 refuses every token
        "/v1/snapshot",
    }
)
"""Where Consul's client agents fail in ways of their own."""

OTHERWISE: Final = frozenset(
    {
        ("unknown", "PUT", "/v1/event/fire/deploy"),  # 500 there, and 403 everywhere else
        ("unknown", "PUT", "/v1/event/fire/hidden"),
    }
)
"""Who is answered otherwise than by Consul, and where."""

_WRITES_SERVICES: Final = ("web", "mixed", "services")
_READS_SERVICES: Final = (*_WRITES_SERVICES, "node", "read-all")

EXISTENCE_HIDDEN: Final = {
    "GET /v1/agent/service/nope": _READS_SERVICES,
    "GET /v1/agent/health/service/id/nope": _READS_SERVICES,
    "GET /v1/connect/intentions/3": _READS_SERVICES,
    "DELETE /v1/connect/intentions/": _READS_SERVICES,
    "PUT /v1/catalog/deregister": (*_WRITES_SERVICES, "nodes"),
    "PUT /v1/session/renew/": ("mixed",),
    "PUT /v1/session/destroy/": ("mixed",),
    "PUT /v1/agent/service/deregister/": _WRITES_SERVICES,
    "PUT /v1/agent/service/maintenance/": _WRITES_SERVICES,
    "PUT /v1/agent/check/": (*_WRITES_SERVICES, "node", "nodes"),
    'PUT /v1/txn[{"KV": {"Verb": "get",': ("mixed", "read-all"),
    'PUT /v1/txn[{"Node": {"Verb": "get"': ("web", "mixed", "node", "nodes", "read-all"),
    'PUT /v1/txn[{"Service": {"Verb": "get"': _READS_SERVICES,
}
"""Starts of requests at which Consul reveals to anybody whether an object exists.

Under default deny we answer only the tokens listed, which may access some object of that kind.
"""
