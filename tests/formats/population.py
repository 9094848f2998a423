"""Fills the tables of the fixture server, and the files of the client agent, through the API."""

from __future__ import annotations

from functools import partial

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from .agents import (
    CLIENT,
    FIRST_GOSSIP_KEY,
    FOREVER,
    GOSSIP_KEY,
    HOSTS,
    MANAGEMENT,
    PORTS,
    SERVER,
    send,
    wait_for,
)

CONFIG_ENTRIES = [
    {
        "Kind": "proxy-defaults",
        "Name": "global",
        "Config": {"protocol": "http", "limit": 7},
        "Tracing": {"Endpoint": "http://127.77.0.1:14318", "SamplePercent": 2.5},
    },
    {"Kind": "service-defaults", "Name": "web", "Protocol": "http", "Meta": {"team": "shop"}},
    {
        "Kind": "service-resolver",
        "Name": "web",
        "DefaultSubset": "v1",
        "ConnectTimeout": "3s",
        "Subsets": {name: {"Filter": f"Service.Meta.version == {name}"} for name in ("v1", "v2")},
    },
    {
        "Kind": "service-splitter",
        "Name": "web",
        "Splits": [{"Weight": 90.5, "ServiceSubset": "v1"}, {"Weight": 9.5, "ServiceSubset": "v2"}],
    },
    {
        "Kind": "service-router",
        "Name": "web",
        "Routes": [
            {
                "Match": {"HTTP": {"PathPrefix": "/api"}},
                "Destination": {
                    "Service": "api",
                    "NumRetries": 2,
                    "RetryOn": ["5xx"],
                    "RetryBudget": {"Percent": 15, "MinPerSecond": 4},
                },
            }
        ],
    },
    {
        "Kind": "ingress-gateway",
        "Name": "ingress",
        "Listeners": [{"Port": 8443, "Protocol": "http", "Services": [{"Name": "web"}]}],
    },
    {"Kind": "terminating-gateway", "Name": "egress", "Services": [{"Name": "db", "SNI": "db"}]},
    {"Kind": "mesh", "TransparentProxy": {"MeshDestinationsOnly": True}},
    {
        "Kind": "exported-services",
        "Name": "default",
        "Services": [{"Name": "web", "Consumers": [{"Peer": "partner"}]}],
    },
    {
        "Kind": "service-intentions",
        "Name": "api",
        "Sources": [
            {"Name": "web", "Permissions": [{"Action": "allow", "HTTP": {"PathExact": "/v1"}}]}
        ],
    },
]

SERVER_READS = [
    "/v1/kv/?recurse",
    "/v1/catalog/node/shop-1",
    "/v1/health/service/web",
    "/v1/session/list",
    "/v1/query",
    "/v1/coordinate/node/shop-1",
    "/v1/connect/intentions",
    "/v1/connect/ca/roots",
    "/v1/connect/ca/configuration",
    "/v1/operator/autopilot/configuration",
    "/v1/operator/raft/configuration",
    "/v1/lictor/flows",
    *(f"/v1/acl/{kind}" for kind in ("tokens", "policies", "roles", "auth-methods")),
    "/v1/acl/binding-rules",
    *(f"/v1/config/{entry['Kind']}" for entry in CONFIG_ENTRIES),
]
CLIENT_READS = ["/v1/agent/services", "/v1/agent/checks", "/v1/acl/token/self"]
"""Sent without a token: the agent has a persisted default token."""


def bootstrap(server) -> None:
    wait_for(server, "/v1/status/leader", token="")
    send(server, "PUT", "/v1/acl/bootstrap", {"BootstrapSecret": MANAGEMENT}, token="")
    send(server, "PUT", "/v1/agent/token/agent", {"Token": MANAGEMENT})
    wait_for(server, "/v1/connect/ca/roots", lambda found: found["Roots"])


def fill_catalog(server) -> None:
    put = partial(send, server, "PUT")
    node = {
        "ID": "00000000-0000-4000-8000-0000000000a1",
        "Node": "shop-1",
        "Address": "192.0.2.1",
        "TaggedAddresses": {"wan": "198.51.100.1"},
        "NodeMeta": {"rack": "r7"},
    }
    web = {
        "ID": "web-1",
        "Service": "web",
        "Port": 8080,
        "Address": "192.0.2.2",
        "Tags": ["blue", "grün"],
        "Meta": {"version": "v1"},
        "Weights": {"Passing": 5, "Warning": 2},
        "EnableTagOverride": True,
    }
    check = {"CheckID": "web-up", "Name": "up", "Status": "passing", "ServiceID": "web-1"}
    put("/v1/catalog/register", node | {"Service": web, "Check": check | {"Output": "200 OK"}})
    proxy = {
        "DestinationServiceName": "web",
        "Mode": "transparent",
        "LocalServicePort": 8080,
        "Upstreams": [{"DestinationName": "api", "LocalBindPort": 9191}],
    }
    sidecar = {"Kind": "connect-proxy", "Service": "web-proxy", "Port": 21000, "Proxy": proxy}
    put("/v1/catalog/register", node | {"Service": sidecar})
    put("/v1/catalog/register", {"Node": "removed", "Address": "192.0.2.9"})
    put("/v1/catalog/deregister", {"Node": "removed"})

    owner = {"Name": "owner", "Node": "shop-1", "NodeChecks": ["web-up"], "Behavior": "delete"}
    session = put("/v1/session/create", owner | {"LockDelay": "7s"}).json()["ID"]
    put(f"/v1/kv/locks/leader?acquire={session}", "shop-1")
    query = {"Service": "web", "OnlyPassing": True, "Tags": ["blue"], "Failover": {"NearestN": 2}}
    send(server, "POST", "/v1/query", {"Name": "near-web", "Session": session, "Service": query})
    template = {"Type": "name_prefix_match", "Regexp": "^geo-(.*)$"}
    geo = {"Name": "geo-", "Template": template, "Service": {"Service": "${match(1)}"}}
    send(server, "POST", "/v1/query", geo | {"DNS": {"TTL": "9s"}})
    coordinate = {"Vec": [0.001 * n for n in range(8)], "Error": 0.5, "Height": 0.002}
    put("/v1/coordinate/update", {"Node": "shop-1", "Coord": coordinate | {"Adjustment": 0.003}})
    put("/v1/operator/autopilot/configuration", {"MaxTrailingLogs": 123, "MinQuorum": 1})


def fill_mesh(server, entries=CONFIG_ENTRIES) -> None:
    for entry in entries:
        send(server, "PUT", "/v1/config", entry)
    rule = {"SourceName": "web", "DestinationName": "db", "Action": "deny", "Meta": {"by": "ops"}}
    send(server, "POST", "/v1/connect/intentions", rule)
    flow = {"Source": "web", "Destination": "db", "Protocol": "tcp", "Allowed": False, "Count": 3}
    seen = {"FirstSeen": 1_700_000_000, "LastSeen": 1_700_000_100, "Rule": "web => db"}
    send(server, "PUT", "/v1/lictor/flows", [flow | seen])
    send(server, "GET", "/v1/agent/connect/ca/leaf/web")


def fill_acl(server) -> str:
    """Returns the secret of a token that may register the client agent and its services."""
    put = partial(send, server, "PUT")
    rules = 'node_prefix "" { policy = "write" }\nservice_prefix "" { policy = "write" }'
    put("/v1/acl/policy", {"Name": "register", "Rules": rules, "Datacenters": ["dc1"]})
    links = {"Policies": [{"Name": "register"}], "ServiceIdentities": [{"ServiceName": "web"}]}
    put("/v1/acl/role", {"Name": "agents", "Description": "client agents"} | links)
    public_key = ec.generate_private_key(ec.SECP256R1()).public_key()
    pem = public_key.public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    config = {"JWTValidationPubKeys": [pem.decode()], "ClaimMappings": {"sub": "name"}}
    put("/v1/acl/auth-method", {"Name": "ci", "Type": "jwt", "MaxTokenTTL": "1h", "Config": config})
    binding = {"BindType": "service", "BindName": "${value.name}", "Selector": "value.name != x"}
    put("/v1/acl/binding-rule", {"AuthMethod": "ci"} | binding)
    token = {"Description": "client", "Roles": [{"Name": "agents"}], "Local": True}
    return put("/v1/acl/token", token).json()["SecretID"]


def fill_client(client, secret: str) -> None:
    put = partial(send, client, "PUT")
    wait_for(client, "/v1/acl/token/self")
    for kind in ("default", "agent"):
        put(f"/v1/agent/token/{kind}", {"Token": secret})
    own_port = f"{HOSTS[CLIENT]}:{PORTS.http}"
    service = {
        "ID": "cart-1",
        "Name": "cart",
        "Port": 8081,
        "Tags": ["green"],
        "Meta": {"version": "v2"},
        "Weights": {"Passing": 3, "Warning": 1},
        "Checks": [
            {"CheckID": "cart-ttl", "TTL": FOREVER, "Notes": "reported by the cart"},
            {"CheckID": "cart-tcp", "TCP": own_port, "Interval": "1s", "Timeout": "9s"},
        ],
        "Connect": {"SidecarService": {"Port": 21001, "Check": {"TTL": FOREVER}}},
    }
    put("/v1/agent/service/register", service, token=secret)
    put("/v1/agent/check/register", {"Name": "disk", "TTL": FOREVER}, token=secret)
    put("/v1/agent/check/update/cart-ttl", {"Status": "passing", "Output": "42 carts"})
    put("/v1/agent/check/update/disk", {"Status": "warning", "Output": "91% used"})
    put("/v1/agent/service/maintenance/cart-1?enable=true&reason=stocktaking")
    wait_for(client, "/v1/agent/checks", lambda found: found["cart-tcp"]["Status"] == "passing")


def rotate_gossip_key(server) -> None:
    for method, key in (("POST", GOSSIP_KEY), ("PUT", GOSSIP_KEY), ("DELETE", FIRST_GOSSIP_KEY)):
        send(server, method, "/v1/operator/keyring", {"Key": key})


def populate(server, client) -> None:
    """Start both agents and fill them. The last writes are in the log and in no Raft snapshot."""
    server.launch()
    bootstrap(server)
    client.arguments = [*client.arguments, f"-retry-join={HOSTS[SERVER]}:{PORTS.serf_lan}"]
    client.launch()
    fill_catalog(server)
    fill_mesh(server)
    fill_client(client, fill_acl(server))
    rotate_gossip_key(server)
    wait_for(server, "/v1/lictor/flows")
    wait_for(server, "/v1/coordinate/node/shop-1")
    wait_for(server, "/v1/health/checks/cart", lambda found: len(found) >= 2)
    for number in range(40):
        send(server, "PUT", f"/v1/kv/app/{number}?flags={number}", f"value {number}")
    send(server, "PUT", f"/v1/kv/bin%C3%A4r?flags={2**64 - 1}", bytes(range(256)))
    send(server, "PUT", "/v1/kv/empty", b"")
    send(server, "DELETE", "/v1/kv/app/3?recurse")
