"""What today's Go client sends and expects, asked of a client agent and its server."""

from itertools import product

import pytest
from support.cases.acl_login_cases import method, proof, rule
from support.newer_api import GUEST, NODE, NODES, ROOT, as_user, reading

PORTS = [
    {"Name": "api", "Port": 7100, "Default": True},
    {"Name": "admin", "Port": 7102, "Default": False},
]
ZERO_DEFINITION = {
    "Interval": "0s", "Timeout": "0s", "DeregisterCriticalServiceAfter": "0s", "HTTP": "",
    "Header": None, "Method": "", "Body": "", "TLSServerName": "", "TLSSkipVerify": False,
    "TCP": "", "TCPUseTLS": False, "UDP": "", "GRPC": "", "OSService": "", "GRPCUseTLS": False,
    "SessionName": "",
}  # fmt: skip
ZERO_CHECK = {
    "Node": "n", "CheckID": "c", "Name": "", "Status": "", "Notes": "", "Output": "",
    "ServiceID": "", "ServiceName": "", "ServiceTags": None, "Type": "", "ExposedPort": 0,
    "Namespace": "", "Partition": "", "PeerName": "", "Definition": ZERO_DEFINITION,
    "CreateIndex": 0, "ModifyIndex": 0,
}  # fmt: skip
READ_ONLY = "00000000-0000-0000-0000-000000000002"


async def refused(user, method, path, body=b"", **how):
    status, text = await user.send(method, path, body, **how)
    assert status >= 400, text
    return status, text.decode()


@as_user()
async def test_checks_are_written_with_all_their_fields(user):
    await user.put("/catalog/register", {**NODE, "Check": ZERO_CHECK, "Partition": "default"})
    udp = {**ZERO_DEFINITION, "UDP": "10.1.1.1:53", "Interval": "5s"}
    check = {**ZERO_CHECK, "CheckID": "d", "Type": "udp", "ExposedPort": 9, "Definition": udp}
    await user.put("/txn", [{"Check": {"Verb": "set", "Check": check}}])
    found = (await user.get("/health/node/n"))[1]
    assert (found["Type"], found["ExposedPort"]) == ("udp", 9)
    assert found["Definition"] == {"Interval": "5s", "UDP": "10.1.1.1:53"}
    reads = [{"KV": {"Verb": "get-tree", "Key": "k", "Namespace": "default"}}]
    await user.put("/txn", reads * 128)
    assert (await refused(user, "PUT", "/txn", reads * 129))[0] == 413


@as_user()
async def test_a_session_check_follows_its_session_and_ends_those_that_need_it(user):
    check = {"CheckID": "c", "Type": "session", "Definition": {"SessionName": "beat"}}
    await user.put("/catalog/register", {**NODE, "Check": check})
    other = {"Node": "n", "Name": "other", "NodeChecks": ["c"]}
    assert "critical" in (await refused(user, "PUT", "/session/create", other))[1]
    beat = (await user.put("/session/create", {**other, "Name": "beat"}))["ID"]
    (found,) = await user.get("/health/node/n")
    assert (found["Status"], found["Output"]) == ("passing", f"Session '{beat}' in force")
    await user.put("/session/create", other)
    await user.put(f"/session/destroy/{beat}", b"")
    assert (await user.get("/health/node/n"))[0]["Status"] == "critical"
    assert await user.get("/session/node/n") == []


@as_user()
async def test_named_ports_and_proxy_settings_are_read_back(user):
    extension = {"Name": "builtin/lua", "Required": True, "Arguments": {"Script": "x"}}
    proxy = {"EnvoyExtensions": [extension], "AccessLogs": {"Enabled": True}}
    service = {"Name": "oven", "Ports": PORTS, "Connect": {"SidecarService": {"Proxy": proxy}}}
    await user.put("/agent/service/register", service)
    local = await user.get("/agent/service/oven")
    assert (local["Port"], local["Ports"], local["Datacenter"]) == (7100, PORTS, "dc1")
    await user.put("/catalog/register", {**NODE, "Service": local})
    for found in await user.get("/catalog/service/oven"):
        assert (found["ServicePort"], found["ServicePorts"]) == (7100, PORTS)
    local = await user.get("/agent/service/oven-sidecar-proxy")
    await user.put("/catalog/register", {**NODE, "Service": local})
    sidecar = (await user.get("/health/connect/oven"))[0]["Service"]["Proxy"]
    assert sidecar | proxy == sidecar
    assert sidecar["LocalServicePort"] == 7100
    listening = (await user.get("/agent/checks"))["service:oven-sidecar-proxy:1"]
    assert listening["Interval"] == "10s"
    for wrong in ([PORTS[1]], [PORTS[0], {**PORTS[1], "Name": "API"}], [{"Default": True}]):
        status, text = await refused(
            user, "PUT", "/agent/service/register", {"Name": "x", "Ports": wrong}
        )
        assert (status, "Ports: " in text) == (400, True)


@as_user()
async def test_the_read_only_policy_is_built_in_and_names_may_have_a_slash(user):
    found = await user.get("/acl/policy/name/builtin/global-read-only")
    token = await user.put("/acl/token", {"Policies": [{"ID": found["ID"]}]})
    await user.put("/kv/k", b"v")
    await user.get("/kv/k", token=token["SecretID"])
    listed = await user.get("/acl/tokens", token=token["SecretID"])
    assert {each["SecretID"] for each in listed} == {"<hidden>"}
    assert ROOT in {each["SecretID"] for each in await user.get("/acl/tokens")}
    assert (await refused(user, "PUT", "/kv/k", token=token["SecretID"]))[0] == 403
    path = f"/acl/policy/{READ_ONLY}"
    assert "built in" in (await refused(user, "DELETE", path))[1]
    assert "built in" in (await refused(user, "PUT", path, {**found, "Rules": ""}))[1]
    await user.put(path, {**found, "Description": "for auditors"})
    await user.put("/acl/policy", {"Name": "team/web"})
    for name in ("builtin/mine", "a/b/c", "/a"):
        assert "invalid Name" in (await refused(user, "PUT", "/acl/policy", {"Name": name}))[1]


@as_user()
async def test_a_token_lives_long_and_is_expanded(user):
    policy = await user.put("/acl/policy", {"Name": "p", "Rules": NODES})
    role = await user.put("/acl/role", {"Name": "r", "Policies": [{"Name": "p"}]})
    body = {
        "Name": "ci",
        "Roles": [{"Name": "r"}],
        "ServiceIdentities": [{"ServiceName": "web"}],
        "ExpirationTTL": 90 * 24 * 3600 * 10**9,
        "CreateTime": "0001-01-01T00:00:00Z",
    }
    token = await user.put("/acl/token", body)
    clone = await user.put(f"/acl/token/{token['AccessorID']}/clone", {})
    assert (clone["Name"], clone["ExpirationTime"]) == ("ci", token["ExpirationTime"])
    found = await user.get(f"/acl/token/{token['AccessorID']}?expanded=true")
    assert found | token == found
    assert (found["ExpandedRoles"], found["ExpandedPolicies"][0]) == ([role], policy)
    assert 'service "web-sidecar-proxy"' in found["ExpandedPolicies"][1]["Rules"]
    assert found["AgentACLDefaultPolicy"] == "deny"
    never = {"ExpirationTime": "9999-01-01T00:00:00Z"}
    assert "more than the limit" in (await refused(user, "PUT", "/acl/token", never))[1]


@as_user()
async def test_a_query_template_is_not_executed_by_its_id(user):
    query = {"Template": {"Type": "name_prefix_match"}, "Service": {"Service": "${name.full}"}}
    id_ = (await user.ask("POST", "/query", query))["ID"]
    for verb in ("execute", "explain"):
        assert "not by ID" in (await refused(user, "GET", f"/query/{id_}/{verb}"))[1]
    assert (await user.get("/query/web/execute"))["Service"] == "web"


@as_user()
async def test_a_login_binds_a_policy_and_names_its_token(user):
    await user.put("/acl/policy", {"Name": "team/web", "Rules": NODES})
    body = method(MaxTokenTTL="720h", TokenNameFormat="${auth_method_name}-${value.name}")
    await user.put("/acl/auth-method", body)
    assert (await user.get("/acl/auth-methods"))[0]["MaxTokenTTL"] == "720h0m0s"
    await user.put("/acl/binding-rule", rule(BindType="policy", BindName="team/${value.name}"))
    login = {"AuthMethod": "j", "BearerToken": proof(iat=1, exp=2**32)}
    token = await user.ask("POST", "/acl/login", login, token="")
    assert [link["Name"] for link in token["Policies"]] == ["team/web"]
    assert token["Name"].startswith("j-web-")
    login["BearerToken"] = proof(iat=1, exp=2**32, sub="other")
    assert (await refused(user, "POST", "/acl/login", login, token=""))[0] == 403
    for wrong, words in (
        (method(TokenNameFormat="${value.none}"), "invalid TokenNameFormat"),
        (method("aws", Type="aws-iam"), "AWS IAM is not built"),
    ):
        assert words in (await refused(user, "PUT", "/acl/auth-method", wrong))[1]


@as_user()
async def test_three_durations_of_entries_are_numbers_unless_text_is_asked_for(user):
    passive = {"Interval": 4 * 10**9, "MaxFailures": 1, "BaseEjectionTime": 30 * 10**9}
    upstreams = {"Defaults": {"PassiveHealthCheck": passive, "Peer": "", "Partition": ""}}
    await user.entry("service-defaults", "web", Protocol="http", UpstreamConfig=upstreams)
    cookie = {"Field": "cookie", "FieldValue": "c", "CookieConfig": {"TTL": 2 * 10**9}}
    balancer = {"Policy": "maglev", "HashPolicies": [cookie]}
    assert (await user.get("/discovery-chain/web"))["Chain"]["Default"] is True
    await user.entry("service-resolver", "web", LoadBalancer=balancer, ConnectTimeout="3s")
    one = await user.get("/config/service-defaults/web")
    assert one["UpstreamConfig"]["Defaults"] == {"PassiveHealthCheck": passive}
    assert await user.get("/config/service-defaults") == [one]
    (resolver,) = await user.get("/config/service-resolver")
    assert (resolver["LoadBalancer"], resolver["ConnectTimeout"]) == (balancer, "3s")
    for query, ttl in (("", 2 * 10**9), ("?durations=text", "2s")):
        chain = (await user.get(f"/discovery-chain/web{query}"))["Chain"]
        (policy,) = chain["Nodes"][chain["StartNode"]]["LoadBalancer"]["HashPolicies"]
        assert (policy["CookieConfig"], "Default" in chain) == ({"TTL": ttl}, False)
    programs = ("Go-http-client/1.1", "lictor-cli", "Python/3.13 aiohttp/3.12.15", "")
    forms = (("", b"2000000000"), ("&durations=text", b'"2s"'))
    async with user.cluster.session("s0", ROOT) as session:
        for path, mode, program, (form, ttl) in product(
            ("discovery-chain", "config/service-resolver"), ("", "stale", "cached"), programs, forms
        ):
            target = f"/v1/{path}/web?{mode}{form}"
            async with session.get(target, headers={"User-Agent": program}) as got:
                assert b'"TTL":' + ttl in await got.read(), (target, program)


@as_user()
async def test_a_service_has_manual_virtual_ips_until_they_are_removed(user):
    resolver, ips = {"Kind": "service-resolver", "Name": "db"}, ["10.96.0.7"]
    await user.put("/config", resolver)
    assert (await user.put("/internal/service-virtual-ip", {"Service": "db", "ManualVIPs": ips}))[
        "Found"
    ]
    await user.proxy("db")
    assert (await user.get("/discovery-chain/db"))["Chain"]["ManualVirtualIPs"] == ips
    await user.put("/config", resolver | {"Name": "web"})
    await user.put("/internal/service-virtual-ip", {"Service": "web", "ManualVIPs": ips})
    await user.ask("DELETE", "/config/service-resolver/web")
    assert (await user.get("/discovery-chain/web"))["Chain"]["ManualVirtualIPs"] == ips
    await user.put("/internal/service-virtual-ip", {"Service": "web"})
    chain = (await user.get("/discovery-chain/web"))["Chain"]
    assert chain.keys().isdisjoint({"AutoVirtualIPs", "ManualVirtualIPs"})


@as_user()
async def test_virtual_ips_are_shown_and_assigned(user):
    for name in ("web", "db"):
        await user.proxy(name, Mode="transparent")
    (found,) = await user.get("/health/connect/web")
    virtual = found["Service"]["TaggedAddresses"]["consul-virtual"]
    path, ips = "/internal/service-virtual-ip", ["10.96.0.7"]
    assert not (await user.put(path, {"ServiceName": "none", "ManualVIPs": ips}))["Found"]
    await user.put(path, {"ServiceName": "db", "ManualVIPs": ips})
    assert await user.put(path, {"Service": "web", "ManualVIPs": ips}) == {
        "Found": True,
        "UnassignedFrom": [{"ServiceName": {"Name": "db"}, "Peer": ""}],
    }
    chain = (await user.get("/discovery-chain/web"))["Chain"]
    assert (chain["AutoVirtualIPs"], chain["ManualVirtualIPs"]) == ([virtual["Address"]], ips)
    assert "ManualVirtualIPs" not in (await user.get("/discovery-chain/db"))["Chain"]
    for wrong in ("240.0.0.9", "web"):
        body = {"ServiceName": "web", "ManualVIPs": [wrong]}
        assert (await refused(user, "PUT", path, body))[0] == 400


@as_user()
async def test_exported_services_are_listed_and_peering_is_refused_by_name(user):
    await user.register("web")
    services = [
        {"Name": "*", "Consumers": [{"Peer": "west"}]},
        {"Name": "web", "Consumers": [{"Peer": "east"}]},
    ]
    await user.entry("exported-services", "default", Services=services)
    found = await user.get("/exported-services")
    assert found == [{"Service": "web", "Consumers": {"Peers": ["east", "west"]}}]
    upstream = {"DestinationName": "db", "DestinationPeer": "east", "LocalBindPort": 1}
    sidecar = {"SidecarService": {"Proxy": {"Upstreams": [upstream]}}}
    resolver = {"Kind": "service-resolver", "Name": "web", "Redirect": {"Peer": "east"}}
    for method_, path, body, words in (
        ("PUT", "/agent/service/register", {"Name": "a", "Connect": sidecar}, "peering"),
        ("PUT", "/config", resolver, '"Redirect.Peer": cluster peering is not built'),
        ("POST", "/query", {"Name": "q", "Service": {"Service": "a", "Peer": "e"}}, "peering"),
        ("PUT", "/catalog/register", {**NODE, "Partition": "x"}, "admin partitions"),
        ("PUT", "/session/create", {"Namespace": "x"}, "namespaces"),
        ("PUT", "/txn?ns=x", [], "namespaces"),
        ("GET", "/query?ns=x", b"", "namespaces"),
        ("POST", "/query?ns=x", {"Service": {"Service": "a"}}, "namespaces"),
        ("GET", "/query/q/execute?ns=x", b"", "namespaces"),
        ("GET", "/health/service/web?peer=east", b"", "?peer: cluster peering is not built"),
        ("PUT", "/kv/k?partition=x", b"v", "?partition: admin partitions"),
    ):
        status, text = await refused(user, method_, path, body)
        assert (status, words in text) == (400, True), text
    await user.get("/health/service/web?ns=default&partition=default&peer=&colour=red")
    assert await user.get("/internal/ui/exported-services?peer=east") == [{"Name": "web"}]
    status, text = await refused(user, "POST", "/peering/token", {"PeerName": "east"})
    assert (status, text.endswith("cluster peering is not built")) == (404, True)


@as_user()
async def test_a_token_learns_what_it_lacks_and_that_a_list_was_cut(user):
    async def is_cut(user, at, token, path):
        async with (
            user.cluster.session(at, token) as session,
            session.get(f"/v1{path}") as response,
        ):
            assert response.headers["X-Consul-Query-Backend"] == "blocking-query"
            return "X-Consul-Results-Filtered-By-ACLs" in response.headers

    for name in ("web", "db"):
        await user.register(name)
        await user.put(f"/kv/{name}", b"v")
        await user.ask("POST", "/query", {"Name": name, "Service": {"Service": name}})
    session = (await user.put("/session/create", {"Node": "n", "NodeChecks": []}))["ID"]
    empty = (await user.put("/acl/token", {}))["SecretID"]
    await user.guest(NODES + reading("web") + 'key "web" { policy = "read" }')
    for at in ("s0", "c", "s0", "c"):  # the second time from caches
        for path in (
            "/catalog/services", "/health/service/db", "/kv/?keys", "/catalog/node/n",
            "/query/db/execute", "/query/db/execute?stale", "/query/db/execute?cached",
        ):  # fmt: skip
            cut = [await is_cut(user, at, token, path) for token in (GUEST, empty, "", ROOT)]
            assert cut == [True, True, False, False], (at, path)
        assert not await is_cut(user, at, GUEST, "/health/service/web")
        assert not await is_cut(user, at, GUEST, "/query/web/execute")
    text = (await refused(user, "PUT", "/kv/db", token=GUEST))[1]
    accessor = (await user.get("/acl/token/self", token=GUEST))["AccessorID"]
    assert text.endswith(f"AccessorID '{accessor}' lacks permission 'key:write' on \"db\"")
    text = (await refused(user, "GET", "/agent/self", token=""))[1]
    assert text == (
        "Permission denied: anonymous token lacks permission 'agent:read' on \"c\". "
        "The anonymous token is used implicitly when a request does not specify a token."
    )
    denials = {
        await refused(user, "PUT", f"/session/destroy/{id_}", token=GUEST)
        for id_ in (session, GUEST)
    }
    assert len(denials) == 1  # whether it exists or not


@as_user()
async def test_every_target_of_a_chain_has_its_connect_timeout(user):
    async def timeouts(user, method, body=b""):
        chain = (await user.ask(method, "/discovery-chain/web", body))["Chain"]
        return {each["Service"]: each["ConnectTimeout"] for each in chain["Targets"].values()}

    failover = {"*": {"Service": "spare"}}
    await user.entry("service-resolver", "web", ConnectTimeout="33s", Failover=failover)
    assert await timeouts(user, "GET") == {"web": "33s", "spare": "5s"}
    override = {"OverrideConnectTimeout": 22 * 10**9, "OverrideMeshGateway": {}}
    assert await timeouts(user, "POST", override) == {"web": "22s", "spare": "22s"}


@as_user()
async def test_two_named_ports_may_share_a_number(user):
    ports = [PORTS[0], {**PORTS[0], "Name": "metrics", "Default": False}]
    await user.put("/agent/service/register", {"Name": "web", "Ports": ports})
    assert (await user.get("/agent/service/web"))["Ports"] == ports


@as_user()
async def test_an_intention_may_name_the_default_partition(user):
    path = "/connect/intentions/exact?source=default/default/web&destination=default/default/db"
    ends = {"SourcePartition": "default", "DestinationPartition": "default"}
    await user.put(path, {**ends, "SourceName": "web", "DestinationName": "db", "Action": "deny"})
    found = await user.get("/connect/intentions/exact?source=web&destination=db")
    assert found["Action"] == "deny"
    await refused(user, "GET", path.replace("source=default", "source=other"))


@as_user()
async def test_the_bootstrap_ignores_the_token_that_a_client_is_configured_with(user):
    for at in ("s0", "c"):
        text = (await refused(user, "PUT", "/acl/bootstrap", token="unknown", at=at))[1]
        assert "ACL bootstrap no longer allowed" in text


@as_user()
async def test_the_durations_of_a_jwt_provider_are_numbers_too(user):
    back_off = {"BaseInterval": 10**9, "MaxInterval": 10**10}
    remote = {
        "URI": "https://127.0.0.1/keys",
        "CacheDuration": 60 * 10**9,
        "RetryPolicy": {"NumRetries": 1, "RetryPolicyBackOff": back_off},
        "JWKSCluster": {"DiscoveryType": "STATIC", "ConnectTimeout": 5 * 10**9},
    }
    await user.entry("jwt-provider", "staff", JSONWebKeySet={"Remote": remote})
    found = await user.get("/config/jwt-provider/staff")
    assert found["JSONWebKeySet"] == {"Remote": remote}
    assert await user.get("/config/jwt-provider") == [found]
    found = await user.get("/config/jwt-provider/staff?durations=text")
    assert found["JSONWebKeySet"]["Remote"]["CacheDuration"] == "1m0s"


@as_user()
async def test_a_chain_has_the_meta_of_its_own_defaults(user):
    await user.entry("service-resolver", "old", Redirect={"Service": "web"})
    await user.woken(
        "/discovery-chain/web", user.entry("service-defaults", "web", Meta={"team": "shop"})
    )
    for service, meta in (("web", {"team": "shop"}), ("old", ...), ("other", ...)):
        chain = (await user.get(f"/discovery-chain/{service}"))["Chain"]
        assert chain.get("ServiceMeta", ...) == meta


INDEXES = {"CreateIndex": 0, "ModifyIndex": 0}
ZERO_NODE = {"ID": "", **NODE, "Datacenter": "", "TaggedAddresses": None}
ZERO_SERVICE = {
    "ID": "web", "Service": "web", "Tags": None, "Meta": None, "Port": 0, "Address": "",
    "Weights": {"Passing": 0, "Warning": 0}, "EnableTagOverride": False,
}  # fmt: skip
ZERO_OPERATION = dict.fromkeys(("KV", "Node", "Service", "Check"))
ZERO_KEY = {"Key": "k", "Value": None, "Flags": 0, "Index": 0, "Session": ""}
ZERO_QUERY = {
    "ID": "", "Name": "q", "Session": "", "Token": "", "DNS": {"TTL": ""},
    "Template": {"Type": "", "Regexp": "", "RemoveEmptyTags": False},
    "Service": {
        "Service": "web", "SamenessGroup": "", "Near": "", "IgnoreCheckIDs": None,
        "Failover": {"NearestN": 0, "Datacenters": None, "Targets": None}, "OnlyPassing": False,
        "Tags": None, "NodeMeta": None, "ServiceMeta": None, "Connect": False,
    },
}  # fmt: skip
ZERO_ACL = {"ID": "", "Name": "x", "Description": "", "Hash": None, **INDEXES}
ZERO_PROXY = {
    "DestinationServiceName": "web", "MeshGateway": {}, "Expose": {},
    "Upstreams": [{"DestinationName": "db", "LocalBindPort": 2, "MeshGateway": {}}],
}  # fmt: skip
# Go sends every field without ``omitempty``, and every struct, also if it is not set.
ZERO_REQUESTS = [
    ("PUT", "/catalog/register", {
        **ZERO_NODE, "NodeMeta": None, "Service": ZERO_SERVICE, "Check": None, "Checks": None,
        "SkipNodeUpdate": False,
    }),
    ("PUT", "/txn", [ZERO_OPERATION | each for each in (
        {"KV": {"Verb": "get-or-empty", **ZERO_KEY}},
        {"Node": {"Verb": "set", "Node": {**ZERO_NODE, "Meta": None, **INDEXES}}},
        {"Service": {"Verb": "set", "Node": "n", "Service": ZERO_SERVICE}},
    )]),
    ("PUT", "/catalog/deregister", {"Node": "n", "Datacenter": "", "ServiceID": "", "CheckID": ""}),
    ("PUT", "/agent/service/register", {
        "Kind": "connect-proxy", "Name": "p", "Port": 1, "Check": None, "Checks": None,
        "Proxy": ZERO_PROXY,
    }),
    ("PUT", "/session/create", {"ServiceChecks": [], "NodeChecks": [], "LockDelay": "1ms"}),
    ("POST", "/query", ZERO_QUERY),
    ("PUT", "/acl/policy", {**ZERO_ACL, "Rules": "", "Datacenters": None}),
    ("PUT", "/acl/role", ZERO_ACL),
    ("PUT", "/acl/token", {
        "AccessorID": "", "SecretID": "", "Description": "", "Local": False,
        "CreateTime": "0001-01-01T00:00:00Z", "ExpirationTTL": 600 * 10**9, **INDEXES,
    }),
    ("PUT", "/connect/ca/configuration", {
        "Provider": "consul", "Config": {"LeafCertTTL": "48h"}, "State": None,
        "ForceWithoutCrossSigning": False, **INDEXES,
    }),
    ("PUT", "/operator/autopilot/configuration", {
        "CleanupDeadServers": False, "LastContactThreshold": None, "MaxTrailingLogs": 0,
        "MinQuorum": 0, "ServerStabilizationTime": None, "RedundancyZoneTag": "",
        "DisableUpgradeMigration": False, "UpgradeVersionTag": "", **INDEXES,
    }),
]  # fmt: skip


@as_user()
async def test_the_zero_values_of_go_structs_are_accepted(user):
    answers = [(path, *await user.send(method, path, body)) for method, path, body in ZERO_REQUESTS]
    assert [each for each in answers if each[1] != 200] == []


@as_user()
async def test_a_policy_is_found_by_a_name_that_is_escaped_twice(user):
    for slash in ("/", "%2F", "%252F"):
        found = await user.get(f"/acl/policy/name/builtin{slash}global-read-only")
        assert found["Name"] == "builtin/global-read-only"


@as_user()
async def test_gateway_fields_that_are_not_built_are_accepted_only_as_zeros(user):
    listeners = [{"Name": "l", "Port": 80}]
    for status, kind, fields in (
        (200, "api-gateway", {"Listeners": listeners, "TLS": {"Enabled": False}}),
        (400, "api-gateway", {"Listeners": listeners, "TLS": {"Enabled": True}}),
        (200, "http-route", {"Rules": [{"Filters": {"ExtProc": None, "ExtAuthz": None}}]}),
        (400, "http-route", {"Rules": [{"Filters": {"ExtAuthz": {"Enabled": True}}}]}),
    ):
        entry = {"Kind": kind, "Name": "x", **fields}
        assert (await user.send("PUT", "/config", entry))[0] == status


@pytest.mark.parametrize("checks", [1, 100])
@as_user()
async def test_a_new_address_wakes_a_watcher_of_all_checks(user, checks):
    await user.register("web")
    own = [{"Name": f"c{n}", "ServiceID": "web"} for n in range(checks)]
    await user.put("/catalog/register", {**NODE, "Checks": own})
    await user.woken("/health/state/any", user.register("web", Port=2))
    await user.woken("/health/state/any", user.register("web", Port=2, Address="10.2.2.2"))
    await user.woken("/health/state/any", user.put("/catalog/register", NODE | {"Address": "::2"}))


@as_user()
async def test_an_intention_in_another_namespace_is_refused(user):
    path = "/connect/intentions"
    body = {"SourceName": "*", "DestinationName": "b", "Action": "allow"}
    made = await user.ask("POST", path, body | {"SourceNS": "*", "DestinationNS": "default"})
    before = await user.get(path)
    for method_, rest, fields in (
        ("POST", "", {"SourceNS": "ns"}),
        ("PUT", f"/{made['ID']}", {"DestinationNS": "ns"}),
        ("PUT", "/exact?source=ns/a&destination=b", {}),
    ):
        response = await user.send(method_, path + rest, body | fields)
        assert (response[0], b"Enterprise" in response[1]) == (400, True)
    assert await user.get(path) == before


@as_user()
async def test_the_names_in_a_discovery_chain_have_the_partition(user):
    for entry in (
        {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}},
        {
            "Kind": "service-resolver", "Name": "web", "Subsets": {"v1": {}},
            "Failover": {"v1": {"Datacenters": ["dc2"]}},
        },
        {"Kind": "service-splitter", "Name": "web",
         "Splits": [{"Weight": 100, "ServiceSubset": "v1"}]},
        {"Kind": "service-router", "Name": "web",
         "Routes": [{"Destination": {"Mirror": {"Service": "m"}}}]},
    ):  # fmt: skip
        await user.put("/config", entry)
    for verb, body in (("GET", b""), ("POST", {})):
        chain = (await user.ask(verb, "/discovery-chain/web", body))["Chain"]
        nodes, targets = chain["Nodes"], chain["Targets"]
        assert chain["StartNode"] == "router:web.default.default"
        assert {part["Partition"] for part in (chain, *targets.values())} == {"default"}
        route = nodes[chain["StartNode"]]["Routes"][0]
        assert nodes[route["MirrorNode"]]["Name"] == "m.default.default.dc1"
        resolver = nodes[nodes[route["NextNode"]]["Splits"][0]["NextNode"]]["Resolver"]
        used = [
            targets[each]["ID"] for each in (resolver["Target"], *resolver["Failover"]["Targets"])
        ]
        assert used == ["v1.web.default.default.dc1", "v1.web.default.default.dc2"]
    stored = await user.get("/discovery-chain/web?durations=text")
    assert stored["Chain"]["StartNode"] == "router:web.default"


@as_user()
async def test_an_intention_without_metadata_has_no_meta(user):
    pair = {"SourceName": "a", "DestinationName": "b", "Action": "allow"}
    made = await user.ask("POST", "/connect/intentions", pair)
    shown = [
        *await user.get("/connect/intentions"),
        *await user.get("/connect/intentions?limit=1"),
        *await user.get("/connect/intentions?filter=Meta+is+empty"),
        await user.get(f"/connect/intentions/{made['ID']}"),
        await user.get("/connect/intentions/exact?source=a&destination=b"),
        *(await user.get("/connect/intentions/match?by=source&name=a"))["a"],
    ]
    assert ["Meta" in intention for intention in shown] == [False] * 6


@as_user()
async def test_only_the_leader_gives_the_last_index_of_a_server(user):
    for query, is_known in (("", True), ("?stale", False)):
        (server,) = (await user.get(f"/operator/raft/configuration{query}"))["Servers"]
        assert (server["LastIndex"] > 0) == is_known


@as_user(**{"connect.ca_config": {"RotationPeriod": "1h"}})
async def test_the_ca_has_a_rotation_period_only_after_a_client_wrote_one(user):
    authority = await user.get("/connect/ca/configuration")
    assert "RotationPeriod" not in authority["Config"]
    authority["Config"] |= {"RotationPeriod": "2160h", "LeafCertTTL": "48h"}
    await user.put("/connect/ca/configuration", authority)
    assert (await user.get("/connect/ca/configuration"))["Config"] == authority["Config"]


@as_user()
async def test_the_description_of_the_initial_management_token(user):
    assert (await user.get("/acl/token/self"))["Description"] == "Initial Management Token"
