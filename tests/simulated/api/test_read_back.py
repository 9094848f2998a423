"""Config entries and ACL objects read back as clients wrote them.

Terraform compares Go structs, in which an absent, an empty and a zero value may differ.
"""

import json
from datetime import datetime
from ipaddress import ip_address
from itertools import permutations

import pytest
from msgspec.structs import replace
from support.cases.acl_login_cases import method
from support.catalog import Log, token, uid
from support.newer_api import NODE, ROOT, as_user

from lictor.cli.api.apply.changes import entry_item
from lictor.registry.config_entries.as_written import bare
from lictor.registry.config_entries.kinds import KINDS
from lictor.registry.config_entries.validation import read_entry, read_new_entry
from lictor.registry.errors import InvalidRequest, Refused
from lictor.registry.model.acl import ACLRole, NodeIdentity, ServiceIdentity
from lictor.registry.model.apply import entry_write
from lictor.registry.model.commands.acl import SetRole, SetToken
from lictor.registry.model.commands.mesh import SetConfigEntry, SetIntention
from lictor.registry.model.format_version import for_version
from lictor.registry.model.questions.mesh import ReadConfigEntry

HTTP = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}
KEYS = {"Local": {"Filename": "/keys"}}
REMOTE = {"URI": "https://keys.example"}
TRUSTED = {"TrustedCA": {"Filename": "/ca"}}
EXTERNAL = {"Addresses": ["example.com"], "Port": 443}
PERMISSION = {"Action": "allow", "HTTP": {"PathExact": "/"}}
SOURCE = {"Name": "a", "Precedence": 9, "Type": "consul"}
GET = {"Match": {"HTTP": {"Methods": ["GET"]}}, "Destination": {"Service": "b"}}
NO_HEADERS = {"Name": "tcp", "Hosts": None, "RequestHeaders": {}, "ResponseHeaders": {}}
TWO = [{"Name": name, "Hosts": None} for name in ("grpc-a", "grpc-b")]
LISTENER = {"Name": "l", "Port": 80, "Protocol": "http", "TLS": {}}
BY_HEADER = {"Field": "header", "FieldValue": "x"}
BY_COOKIE = {"Field": "cookie", "FieldValue": "x", "CookieConfig": {}}


def cluster(**fields):
    return {"JSONWebKeySet": {"Remote": {**REMOTE, "JWKSCluster": fields}}}


def balancer(policy, **fields):
    return {"LoadBalancer": {"Policy": policy, **fields}}


def references(**named):
    """Every kind with references, in which they have the fields ``named``."""
    to = {"Service": "b", **named}
    service = {"Name": "b", **named}
    parents = [{"Kind": "api-gateway", "Name": "g", **named}]
    certificate = {"Kind": "inline-certificate", "Name": "c", **named}
    ingress = {"Port": 1, "Protocol": "http", "Services": [{**service, "Hosts": None}]}
    return [
        ("service-router", {"Routes": [{"Destination": to}]}),
        ("service-splitter", {"Splits": [{"Weight": 100, **to}]}),
        ("service-resolver", {"Redirect": to}),
        ("service-resolver", {"Failover": {"*": {"Targets": [to]}}}),
        ("service-defaults", {"UpstreamConfig": {"Overrides": [service], "Defaults": named}}),
        ("service-intentions", {"Sources": [{**SOURCE, "Action": "allow", **named}]}),
        ("ingress-gateway", {"Listeners": [ingress]}),
        ("terminating-gateway", {"Services": [service]}),
        ("api-gateway", {"Listeners": [{**LISTENER, "TLS": {"Certificates": [certificate]}}]}),
        ("http-route", {"Parents": parents, "Rules": [{"Services": [{**service, "Weight": 1}]}]}),
        ("tcp-route", {"Parents": parents, "Services": [service]}),
    ]


IN_PARTITION = references(Partition="default")
EMPTY_RULE = {"Matches": [{"Query": []}], "Services": [], "Filters": {"Headers": []}}
EMPTY_LISTS = [
    ("http-route", {"Parents": [], "Rules": [], "Hostnames": []}),
    ("http-route", {"Parents": None, "Rules": [{}, EMPTY_RULE]}),
    ("tcp-route", {"Parents": None, "Services": []}),
    ("api-gateway", {"Listeners": [{**LISTENER, "TLS": {"Certificates": []}}]}),
]
NO_EJECTION = {"PassiveHealthCheck": {"BaseEjectionTime": 0, "MaxEjectionPercent": 0}}
UNLIMITED = {**NO_HEADERS, **NO_EJECTION, "MaxConnections": 0, "MaxPendingRequests": 0}
VERBATIM = [
    ("service-defaults", {"TransparentProxy": {}}),
    ("service-defaults", {"UpstreamConfig": {"Defaults": NO_EJECTION}}),
    ("service-defaults", {"RateLimits": {"InstanceLevel": {"Routes": []}}}),
    ("proxy-defaults", {"Config": HTTP["Config"], "TransparentProxy": {}, "AccessLogs": {}}),
    ("ingress-gateway", {"Listeners": [{"Port": 1, "Protocol": "tcp", "Services": [UNLIMITED]}]}),
    ("api-gateway", {"Listeners": [{**LISTENER, "Hostname": "*"}]}),
    ("http-route", {"Hostnames": ["Z.example", "a.example"]}),
    ("http-route", {"Rules": [{"Filters": {"Headers": [{"Add": {}, "Set": {"a": "b"}}]}}]}),
]
MARKED = {"Weight": 10, "RequestHeaders": {"Set": {"x-beta": "1"}}}
PEERS = [{"Peer": "z"}, {"Peer": "a"}]
NAMES = {"mesh": "mesh", "proxy-defaults": "global", "exported-services": "default"}
UNCHANGED = [
    ("service-splitter", {"Splits": [{"Weight": 90}, MARKED]}),
    *references(),
    *IN_PARTITION,
    *references(Namespace="default"),
    *EMPTY_LISTS,
    ("service-router", {"Routes": [GET]}),
    ("service-defaults", {"TransparentProxy": {}, "UpstreamConfig": {"Defaults": {"Limits": {}}}}),
    ("service-resolver", balancer("ring_hash", RingHashConfig={}, HashPolicies=[BY_COOKIE])),
    ("ingress-gateway", {"Listeners": [{"Port": 1, "Protocol": "tcp", "Services": [NO_HEADERS]}]}),
    ("ingress-gateway", {"Listeners": [{"Port": 1, "Protocol": "grpc", "Services": TWO}]}),
    ("mesh", {"TLS": {"Incoming": {}}, "HTTP": {}, "Peering": {}}),
    ("jwt-provider", cluster(TLSCertificates={"CaCertificateProviderInstance": {}})),
]
# the kind, what is written, and what is read; ``...`` is an absent field
CHANGED = [
    ("http-route", {}, {"Parents": None, "Rules": None, "Hostnames": ...}),
    ("tcp-route", {}, {"Parents": None, "Services": None}),
    (
        "ingress-gateway",
        {"Defaults": {"MaxConnections": 9}},
        {"Defaults": {"MaxConnections": 9, "MaxPendingRequests": 0, "MaxConcurrentRequests": 0}},
    ),
    (
        "service-defaults",
        {"Destination": EXTERNAL, "UpstreamConfig": {"Defaults": {"Partition": "default"}}},
        {"UpstreamConfig": ...},
    ),
    ("tcp-route", {"Services": [{"Name": "b", "Partition": ""}]}, {"Services": [{"Name": "b"}]}),
    ("ingress-gateway", {}, {"Defaults": ...}),
    ("mesh", {"HTTP": {"SanitizeXForwardedClientCert": False}}, {"HTTP": {}, "TLS": ...}),
    (
        "service-defaults",
        {"Destination": {}, "UpstreamConfig": {}},
        {"Destination": ..., "UpstreamConfig": {}},
    ),
    (
        "service-defaults",
        {"Destination": EXTERNAL, "UpstreamConfig": {"Defaults": {"MeshGateway": {}}}},
        {"Destination": EXTERNAL, "UpstreamConfig": ...},
    ),
    (
        "service-resolver",
        balancer("random", RingHashConfig={}, LeastRequestConfig={"ChoiceCount": 0}),
        balancer("random"),
    ),
    (
        "service-resolver",
        balancer("maglev", HashPolicies=[{**BY_HEADER, "CookieConfig": {}}]),
        balancer("maglev", HashPolicies=[BY_HEADER]),
    ),
    (
        "service-intentions",
        {"JWT": {}, "Sources": [{"Name": "a", "Permissions": [{**PERMISSION, "JWT": {}}]}]},
        {"JWT": ..., "Sources": [{**SOURCE, "Permissions": [PERMISSION]}]},
    ),
    (
        "api-gateway",
        {"Listeners": [{**LISTENER, "Default": {"JWT": {"Providers": []}}}]},
        {"Listeners": [{**LISTENER, "Default": {}}]},
    ),
    ("http-route", {"Rules": [{"Filters": {"JWT": {}}}]}, {"Rules": [{"Filters": {}}]}),
    (
        "jwt-provider",
        {
            "JSONWebKeySet": {**KEYS, "Remote": {"RetryPolicy": {}}},
            "Forwarding": {},
            "Locations": [{"Header": {}, "QueryParam": {}, "Cookie": {"Name": "c"}}],
        },
        {"JSONWebKeySet": KEYS, "Forwarding": ..., "Locations": [{"Cookie": {"Name": "c"}}]},
    ),
    ("jwt-provider", cluster(TLSCertificates={"TrustedCA": {}}), cluster()),
    (
        "jwt-provider",
        cluster(TLSCertificates={**TRUSTED, "CaCertificateProviderInstance": {}}),
        cluster(TLSCertificates=TRUSTED),
    ),
]


@as_user()
async def test_entries_read_back_alone_and_in_lists(user):
    await user.put("/config", HTTP)
    for name, protocol in (("tcp", "tcp"), ("grpc-a", "grpc"), ("grpc-b", "grpc")):
        await user.entry("service-defaults", name, Protocol=protocol)
    for kind, written, read in [*((kind, it, it) for kind, it in UNCHANGED), *CHANGED]:
        name = "mesh" if kind == "mesh" else "x"
        await user.entry(kind, name, **written)
        found = await user.get(f"/config/{kind}/{name}")
        assert {field: found.get(field, ...) for field in read} == read, kind
        assert found in await user.get(f"/config/{kind}")
        assert "EmptyLists" not in str(
            [found, await user.get(f"/lictor/history/config/{kind}/{name}")]
        )
        assert kind == "service-intentions" or found in await user.get("/config/")
        await user.put("/config", found)
        await user.ask("DELETE", f"/config/{kind}/{name}")


@pytest.mark.parametrize("kind", sorted(KINDS.keys() - {"inline-certificate"}))  # it has a secret
@as_user()
async def test_an_entry_reads_back_as_last_written_whatever_it_replaced(user, kind):
    more = [
        ("service-defaults", {}),
        ("service-defaults", {"UpstreamConfig": {"Defaults": {"PassiveHealthCheck": {}}}}),
        *(("proxy-defaults", {"Config": {"a": it}}) for it in (0, False, 1, True)),
        ("proxy-defaults", {"Config": HTTP["Config"]}),
        ("exported-services", {"Services": [{"Name": "b", "Consumers": PEERS}]}),
        ("exported-services", {"Services": [{"Name": "b", "Consumers": PEERS[::-1]}]}),
        ("file-system-certificate", {"Certificate": "/C", "PrivateKey": "/K"}),
        ("mesh", {"TLS": {}}),
    ]
    forms = [fields for of, fields in (*UNCHANGED, *VERBATIM, *more) if of == kind]
    assert forms
    await user.put("/config", HTTP)
    for name, protocol in (("tcp", "tcp"), ("grpc-a", "grpc"), ("grpc-b", "grpc")):
        await user.entry("service-defaults", name, Protocol=protocol)
    name, first_reads = NAMES.get(kind, "x"), {}
    path = f"/config/{kind}/{name}"
    for written in (*forms, *(each for pair in permutations(forms, 2) for each in pair)):
        await user.entry(kind, name, **written)
        found = await user.get(path)
        assert text({field: found.get(field) for field in written}) == text(written)
        if text(written) not in first_reads:
            await user.entry(kind, name, **written)
            assert found in await user.get(f"/config/{kind}"), "the same write changes nothing"
            for other in (f"/config/{kind}?durations=text", f"/lictor/history{path}"):
                assert "Verbatim" not in text([found, await user.get(other)])
            await user.ask("DELETE", path)
        content = text(found | {"CreateIndex": 0, "ModifyIndex": 0})
        assert first_reads.setdefault(text(written), content) == content


def text(value):
    """For comparing: unlike Python, JSON tells 1 from true."""
    return json.dumps(value, sort_keys=True)


@as_user()
async def test_all_service_defaults_have_a_transparent_proxy(user):
    for block in (None, {"DialedDirectly": True}):
        await user.entry("service-defaults", "x", TransparentProxy=block)
        found = await user.get("/config/service-defaults/x")
        assert found["TransparentProxy"] == (block or {})
        assert await user.get("/config/service-defaults") == [found]


@pytest.mark.parametrize(("kind", "written"), VERBATIM)
def test_format_10_has_no_verbatim_values_and_sees_no_change_in_them(kind, written):
    document = {"Name": "global", **written}
    write = SetConfigEntry(read_new_entry(kind, document), as_written=True, exact=True)
    older = for_version(write, 10)
    assert older == SetConfigEntry(read_entry(kind, document), as_written=True)
    log = Log()
    log.commit(write)
    log.commit(older)
    stored = log.value(ReadConfigEntry(kind, write.entry.name))
    assert stored.modify_index == stored.create_index


@as_user()
async def test_acl_objects_read_back_in_any_order(user):
    async def stored(kind, **written):
        made = await user.put(f"/acl/{kind}", written)
        path = f"/acl/{kind}/{made.get('AccessorID') or made.get('ID') or made['Name']}"
        assert written.items() <= (await user.get(path)).items()
        assert written.items() <= (await user.put(path, made)).items()
        return made

    links = {"policy": {}, "role": {}}
    for kind, by_name in links.items():
        for name in "abc":
            by_name[name] = {"ID": (await stored(kind, Name=name))["ID"], "Name": name}
    for order in map(list, permutations("abc")):
        name = "Of-" + "".join(order)
        grants = {
            "Policies": [links["policy"][it] for it in order],
            "ServiceIdentities": [{"ServiceName": it, "Datacenters": order} for it in order],
            "NodeIdentities": [{"NodeName": it, "Datacenter": "dc1"} for it in order],
            "TemplatedPolicies": [
                {
                    "TemplateName": "builtin/dns",
                    "TemplateVariables": {"Name": ""},
                    "Datacenters": [it],
                }
                for it in order
            ],
        }
        await stored("policy", Name=name, Rules=' acl="read" # a\n', Datacenters=order)
        await stored("role", Name=name, **grants)
        made = await stored("token", Roles=[links["role"][it] for it in order], **grants)
        clone = await user.put(f"/acl/token/{made['AccessorID']}/clone", {})
        repeated = await user.put("/acl/token", {key: it * 2 for key, it in grants.items()})
        assert grants.items() <= clone.items()
        assert [it["ServiceName"] for it in repeated["ServiceIdentities"]] == order
        assert repeated["NodeIdentities"] == grants["NodeIdentities"]
        await stored("auth-method", **method(name, In_BoundAudiences=order))
        await stored("binding-rule", AuthMethod=name, BindType="role", BindName="A")


@pytest.mark.parametrize(("version", "order"), [(10, ("a", "z")), (11, ("z", "a"))])
def test_format_10_still_sorts_identities(version, order):
    def identities(names):
        services = (ServiceIdentity(service_name=it, datacenters=names) for it in names)
        nodes = (NodeIdentity(node_name=it, datacenter="dc1") for it in names)
        return {"service_identities": tuple(services), "node_identities": tuple(nodes)}

    log, given = Log(), identities(("z", "a"))
    role = ACLRole(id=uid(5), name="r", description="", create_index=0, modify_index=0, **given)
    for write in (SetToken(token(**given), keeps_order=True), SetRole(role, keeps_order=True)):
        log.commit(for_version(write, version))
    for stored in (log.state.tokens.rows[uid(1)], log.state.roles.rows[uid(5)]):
        assert stored == replace(stored, **identities(order))


@as_user()
async def test_our_own_programs_read_a_route_with_its_empty_lists(user):
    await user.entry("http-route", "r", Hostnames=[])
    found = await user.get("/config/http-route/r?durations=text")
    assert found["Rules"] == []
    await user.put("/config", found)


@as_user()
async def test_a_partition_comes_and_goes_with_a_write_and_changes_no_setting(user):
    await user.put("/config", HTTP)
    await user.proxy("x", "b")
    for (kind, plain), (_, named) in zip(references(), IN_PARTITION, strict=True):
        merged = []
        for written in (plain, named, plain):
            await user.entry(kind, "x", **written)
            assert written.items() <= (await user.get(f"/config/{kind}/x")).items()
            (proxy,) = await user.get("/catalog/service/x-proxy?merge-central-config")
            merged.append(proxy["ServiceProxy"])
        assert merged[0] == merged[1]
        await user.ask("DELETE", f"/config/{kind}/x")


@pytest.mark.parametrize(("kind", "written"), references(Partition="other"))
def test_another_partition_is_refused(kind, written):
    with pytest.raises(InvalidRequest, match="admin partitions"):
        read_entry(kind, {"Name": "x", **written})


@pytest.mark.parametrize(
    ("kind", "written"),
    [
        ("service-resolver", {"Failover": {"*": {"Targets": [{"Partition": "default"}]}}}),
        ("tcp-route", {"Services": [{"Name": "b", "Namespace": "other"}]}),
        ("tcp-route", {"EmptyLists": ["Parents"]}),
        ("service-defaults", {"Verbatim": {"Protocol": "http"}}),
    ],
)
def test_what_is_read_back_makes_no_entry_valid(kind, written):
    with pytest.raises((InvalidRequest, Refused)):
        read_entry(kind, {"Name": "x", **written})


def test_plan_sees_no_change_in_what_is_only_read_back():
    def contents(entries):
        return [entry_item({"Kind": kind, "Name": "x", **it}).content for kind, it in entries]

    assert contents(IN_PARTITION) == contents(references())
    assert contents(references(Namespace="default")[5:]) == contents(references()[5:])
    assert contents(EMPTY_LISTS[:1]) == contents([("http-route", {})])


@pytest.mark.parametrize(("kind", "written"), [*IN_PARTITION, *EMPTY_LISTS])
def test_servers_with_and_without_these_fields_agree_on_the_modify_index(kind, written):
    """As after a snapshot with them is restored beside an older server."""
    write = replace(entry_write(read_entry(kind, {"Name": "x", **written})), as_written=True)
    older = for_version(write, 8)
    assert older.entry == bare(write.entry) != write.entry
    indexes = []
    for first in (write, older):
        log = Log()
        log.commit(entry_write(read_entry("proxy-defaults", {"Config": HTTP["Config"]})))
        log.commit(first)
        log.commit(older)
        if kind == "service-intentions":
            log.commit(SetIntention("x", older.entry.sources[0]))
        indexes.append(log.value(ReadConfigEntry(kind, "x")).modify_index)
    assert indexes[0] == indexes[1]


@as_user()
async def test_the_times_of_an_intention_are_text_in_its_entry(user):
    pair = {"SourceName": "web", "DestinationName": "db"}
    permissions = [{**PERMISSION, "JWT": {}}]
    await user.entry("service-defaults", "db", Protocol="http")
    await user.put(
        "/connect/intentions/exact?source=web&destination=db", pair | {"Permissions": permissions}
    )
    (intention,) = await user.get("/connect/intentions")
    (entry,) = await user.get("/config/service-intentions")
    assert entry == await user.get("/config/service-intentions/db")
    (source,) = entry["Sources"]
    assert source["LegacyCreateTime"] == source["LegacyUpdateTime"] == intention["CreatedAt"]
    assert datetime.fromisoformat(source["LegacyCreateTime"]).year > 2000
    await user.put("/config", entry)


@as_user()
async def test_a_tagged_address_has_a_reverse_name_unless_it_is_another_ones_main_address(user):
    await user.put("/agent/token/dns", {"Token": ROOT})
    tagged = {"lan_ipv6": "fd00::7", "wan": "10.1.1.9"}
    service = {
        "Service": "web",
        "Address": "10.1.1.9",
        "TaggedAddresses": {"lan_ipv6": {"Address": "fd00::8"}},
    }
    await user.put("/catalog/register", {**NODE, "TaggedAddresses": tagged, "Service": service})
    for address, name in (
        ("fd00::7", "n.node.dc1.consul."),
        ("fd00::8", "web.service.dc1.consul."),
        ("10.1.1.9", "web.service.dc1.consul."),
    ):
        reply = await user.cluster.dns("c", ip_address(address).reverse_pointer, "PTR")
        assert [str(record.rdata) for record in reply.rr] == [name]
