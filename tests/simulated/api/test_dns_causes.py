"""``dns explain`` names the one thing that was broken, and shows only what its caller may read."""

from __future__ import annotations

import asyncio
import json
from random import Random
from typing import get_args
from urllib.parse import urlencode

import pytest
from support.simulated_acl import ROOT, with_acls
from support.simulated_cli import SimulatedCLI

from lictor.registry.model.dns_explanation import CauseCode
from lictor.registry.server.leader import features

READ_ALL = 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }'
TEAM = """
service_prefix "shop-" { policy = "write" intentions = "write" }
node_prefix "" { policy = "read" }
"""
SETTINGS = {"acl.tokens.agent": ROOT, "connect.enabled": True}

NAMES = {
    "service": ("{service}.service.{dc}{domain}", "A"),
    "srv": ("{service}.service.{dc}{domain}", "SRV"),
    "tag": ("{tag}.{service}.service.{dc}{domain}", "A"),
    "rfc2782": ("_{service}._{tag}.service.{dc}{domain}", "SRV"),
    "port": ("{service}.service.{port}.port.{domain}", "SRV"),
    "connect": ("{service}.connect.{dc}{domain}", "A"),
    "ingress": ("{service}.ingress.{dc}{domain}", "A"),
    "virtual": ("{service}.virtual.{domain}", "A"),
    "query": ("{query}.query.{dc}{domain}", "A"),
    "node": ("{node}.node.{dc}{domain}", "A"),
    "reverse": ("{host}.0.9.10.in-addr.arpa", "PTR"),
}
BY_SERVICE = {"service", "srv", "tag", "rfc2782", "port", "connect", "ingress", "virtual"}
OF_INSTANCES = BY_SERVICE - {"virtual"} | {"query"}
IN_ZONE = set(NAMES) - {"reverse"}


class Site:
    """A service behind every kind of name. A test changes one attribute before :meth:`build`."""

    def __init__(self, cluster, seed):
        self.cluster, rng = cluster, Random(seed)
        self.at = rng.choice(["s0", "c"])
        self.service, self.node = f"shop-{rng.randrange(99)}", f"host-{rng.randrange(99)}"
        self.instances = rng.randint(1, 3)
        self.asked = {}
        self.dns_rules = READ_ALL
        self.has_sidecar = self.has_ingress = True
        self.service_check = self.node_check = "passing"
        self.query, self.qtype = {}, ""

    async def put(self, path, body):
        return await self.cluster.manage("PUT", f"/v1/{path}", body)

    async def register(self, number, **service):
        node = self.node + (f"-{number}" if number else "")
        checks = [{"CheckID": "disk", "Name": "disk", "Status": self.node_check}]
        check = {"CheckID": f"ping-{service['ID']}", "Name": "ping", "ServiceID": service["ID"]}
        checks.append(check | {"Status": self.service_check})
        body = {"Node": node, "Address": f"10.9.0.{number + 1}", "Checks": checks}
        await self.put("catalog/register", body | {"Service": service})

    async def build(self):
        name, ports = self.service, [{"Name": "http", "Port": 80, "Default": True}]
        for number in range(self.instances):
            await self.register(number, ID="app", Service=name, Tags=["eu"], Ports=ports)
            if self.has_sidecar:
                proxy = {"DestinationServiceName": name}
                fields = {"Service": f"{name}-sidecar-proxy", "Kind": "connect-proxy", "Port": 1}
                await self.register(number, ID="proxy", Proxy=proxy, **fields)
        await self.register(0, ID="edge", Service="edge", Kind="ingress-gateway", Port=2)
        if self.has_ingress:
            listeners = [{"Port": 8080, "Protocol": "tcp", "Services": [{"Name": name}]}]
            entry = {"Kind": "ingress-gateway", "Name": "edge", "Listeners": listeners}
            await self.put("config", entry)
        query = {"Name": "near", "Service": {"Service": name} | self.query}
        query["Token"] = query["Service"].pop("Token", "")
        await self.cluster.manage("POST", "/v1/query", query)
        if self.dns_rules is not None:
            self.dns_token = await self.cluster.create_token(self.dns_rules)
            await self.set_dns_token(self.dns_token)

    async def set_dns_token(self, secret):
        await self.cluster.call(
            self.at, "PUT", "/v1/agent/token/dns", {"Token": secret}, token=ROOT
        )

    def question(self, kind):
        template, qtype = NAMES[kind]
        parts = {"service": self.service, "node": self.node, "tag": "eu", "port": "http"}
        parts |= {"query": "near", "dc": "", "domain": "consul", "host": 1}
        return template.format(**parts | self.asked), self.qtype or qtype

    async def request(self, name, qtype="A", token=ROOT):
        path = "/v1/lictor/dns/explain?" + urlencode({"name": name, "type": qtype})
        return await self.cluster.request(self.at, "GET", path, token=token)

    async def explain(self, name, qtype="A", token=ROOT):
        status, body = await self.request(name, qtype, token)
        assert status == 200, (name, body)
        return json.loads(body)


FAULTS = {}


def fault(kinds, cause, *words):
    """``words`` are in the reason or the fix. The function builds the site, with one fault."""

    def register(build):
        FAULTS[build.__name__] = (build, kinds, cause, words)
        return build

    return register


def changed(name, kinds, cause, *words, **attributes):
    async def build(site):
        vars(site).update(attributes)
        await site.build()

    FAULTS[name] = (build, kinds, cause, words)


def denying(resource):
    return (
        READ_ALL
        + f' {resource}_prefix "{"shop-" if resource == "service" else "host-"}" '
        + ('{ policy = "deny" }')
    )


changed("no_dns_token", NAMES, "dns-token-missing", "set-agent-token dns", dns_rules=None)
changed("dns_token_lacks_service", BY_SERVICE | {"query"}, "dns-token-denied", 'service "shop-',
        dns_rules=denying("service"))  # fmt: skip
changed("dns_token_lacks_node", set(NAMES) - {"virtual"}, "dns-token-denied", 'node "host-',
        dns_rules=denying("node"))  # fmt: skip
for label, name in {"dot": "shop.v2", "space": "shop v2", "umlaut": "shöp", "at": "a@b.c"}.items():
    changed(f"{label}_in_service", BY_SERVICE, "unusable-name", name, service=name)
changed("space_in_node", {"node"}, "unusable-name", "my host", node="my host")
changed("unknown_service", BY_SERVICE, "unknown-service", "nothing", asked={"service": "nothing"})
changed("query_of_unknown_service", {"query"}, "unknown-service", "gone", query={"Service": "gone"})
changed("unknown_node", {"node"}, "unknown-node", "nothing", asked={"node": "nothing"})
changed("unknown_query", {"query"}, "unknown-query", "nothing", asked={"query": "nothing"})
changed("unknown_address", {"reverse"}, "unknown-address", asked={"host": 99})
changed("wrong_tag", {"tag", "rfc2782"}, "tag", '"us"', '"eu"', asked={"tag": "us"})
changed("wrong_port", {"port"}, "port", '"grpc"', '"http"', asked={"port": "grpc"})
changed("query_tag", {"query"}, "query-filter", "Tags", query={"Tags": ["us"]})
changed("unknown_datacenter", IN_ZONE - {"port", "virtual"}, "datacenter", "dc9",
        asked={"dc": "dc9."})  # fmt: skip
changed("wrong_domain", IN_ZONE, "domain", '"consul"', asked={"domain": "cosnul"})
changed("bad_form", IN_ZONE - {"port"}, "name-form", asked={"domain": "a.b.c.d.consul"})
changed("critical_service", OF_INSTANCES, "critical-check", '"ping-', service_check="critical")
changed("critical_node", OF_INSTANCES, "critical-check", '"disk"', node_check="critical")
changed("query_only_passing", {"query"}, "only-passing", "OnlyPassing",
        service_check="warning", query={"OnlyPassing": True})  # fmt: skip
changed("no_sidecar", {"connect", "virtual"}, "no-sidecar", "sidecar_service", has_sidecar=False)
changed("no_ingress", {"ingress"}, "no-ingress", "ingress-gateway", has_ingress=False)
changed("other_family", set(NAMES), "record-type", qtype="AAAA")


@fault(NAMES, "dns-token-unknown", "set-agent-token dns")
async def deleted_dns_token(site):
    await site.build()
    await site.cluster.revoke_token(site.dns_token)


@fault(NAMES, "dns-token-unknown", "set-agent-token dns")
async def expired_dns_token(site):
    await site.build()
    body = {"Policies": [{"Name": "p0"}], "ExpirationTTL": "1m"}
    site.dns_token = (await site.put("acl/token", body))["SecretID"]
    await site.set_dns_token(site.dns_token)
    await asyncio.sleep(70)


@fault({"query"}, "query-token", "stored token")
async def query_token_lacks_node(site):
    site.query = {"Token": await site.cluster.create_token(denying("node"))}
    await site.build()


@fault(OF_INSTANCES - {"ingress"}, "maintenance", "vacuum", "maint -disable -service-name=shop-")
async def service_in_maintenance(site):
    await site.build()
    await site.put(
        "lictor/maintenance", {"ServiceName": site.service, "Reason": "vacuum", "Force": True}
    )


@fault(OF_INSTANCES, "maintenance", "reboot", "maint -disable -node=host-")
async def node_in_maintenance(site):
    site.instances = 1
    await site.build()
    await site.put("lictor/maintenance", {"Node": site.node, "Reason": "reboot", "Force": True})


@fault(OF_INSTANCES - {"query"}, "only-passing", "dns_config.only_passing")
async def only_passing(site):
    site.at, site.service_check = "strict", "warning"
    await site.cluster.start_client("strict", **{"dns_config.only_passing": True})
    await asyncio.sleep(10)
    await site.build()


@fault(BY_SERVICE - {"port", "virtual"}, "datacenter", "dc2", "dc1")
async def other_datacenter(site):
    await site.cluster.add_datacenter(primary_datacenter="dc1", **{"acl.tokens.replication": ROOT})
    site.asked = {"dc": "dc2."}
    await site.build()
    await asyncio.sleep(30)


@pytest.mark.parametrize("seed", [1, 2, 5])
@with_acls(1, **SETTINGS)
async def test_every_kind_of_name_resolves_without_a_fault(cluster, seed):
    site = Site(cluster, seed)
    await site.build()
    await asyncio.sleep(5)
    for kind in NAMES:
        found = await site.explain(*site.question(kind))
        assert found["Answers"], (kind, found["Reason"])
        assert not found.keys() & {"Cause", "Fix", "Unseen"}


@pytest.mark.parametrize("seed", [1, 5])
@pytest.mark.parametrize("name", FAULTS)
@with_acls(1, **SETTINGS)
async def test_the_explanation_names_the_one_fault_and_its_fix(cluster, name, seed):
    build, kinds, cause, words = FAULTS[name]
    site = Site(cluster, seed)
    await build(site)
    await asyncio.sleep(5)
    for kind in sorted(kinds):
        question = site.question(kind)
        found = await site.explain(*question)
        assert (found["Answers"], found.get("Cause")) == ([], cause), (question, found["Reason"])
        assert found["Fix"]
        assert all(word in found["Reason"] + found["Fix"] for word in words), (question, found)
        assert getattr(site, "dns_token", ROOT) not in json.dumps(found)
        if question[0].isascii() and " " not in question[0]:
            assert not (await cluster.dns(site.at, *question)).rr
        if kind in BY_SERVICE - {"ingress"} and question[0].count("shop-"):
            team = await site.explain(*question, token=await cluster.create_token(TEAM))
            assert team["Cause"] == cause, (question, team["Reason"])


@with_acls(1, **SETTINGS)
async def test_a_service_that_has_no_virtual_address_yet_is_explained(cluster, monkeypatch):
    monkeypatch.setattr(features, "_due", lambda _: [])  # as while a server has an earlier format
    site = Site(cluster, 1)
    await site.build()
    assert (await site.explain(*site.question("virtual")))["Cause"] == "no-virtual-address"


def test_every_cause_has_a_fault():
    tested_apart = {"", "no-virtual-address", "not-visible", "read-failed"}
    assert {each[2] for each in FAULTS.values()} | tested_apart == set(get_args(CauseCode))


@with_acls(1, **SETTINGS)
async def test_an_instance_that_the_dns_token_cannot_read_is_listed_as_left_out(cluster):
    site = Site(cluster, 1)
    site.instances = 2
    site.dns_rules += f' node "{site.node}-1" {{ policy = "deny" }}'
    await site.build()
    found = await site.explain(*site.question("service"))
    outcomes = {each["Node"]: each.get("Reason", "") for each in found["Considered"]}
    assert outcomes[site.node] == ""
    assert "DNS token" in outcomes[f"{site.node}-1"]


HIDDEN_SERVICE = 'service_prefix "" { policy = "read" } service_prefix "shop-" { policy = "deny" } '
CALLERS = {
    "no-service": HIDDEN_SERVICE + 'node_prefix "" { policy = "read" }',
    "only-its-proxies": 'service_prefix "shop-" { policy = "read" } service "{service}" '
    '{ policy = "deny" } service "edge" { policy = "read" } node_prefix "" { policy = "read" }',
    "no-node": denying("node"),
    "only-a-longer-name": 'service_prefix "eu." { policy = "read" } '
    'node_prefix "" { policy = "read" }',
    "nothing": "",
}


@pytest.mark.parametrize("dns_rules", [READ_ALL, None])
@pytest.mark.parametrize("caller", CALLERS)
@pytest.mark.parametrize("seed", [1, 5])
@with_acls(1, **SETTINGS)
async def test_the_explanation_is_the_same_whether_or_not_a_hidden_record_exists(
    cluster, caller, dns_rules, seed
):
    site = Site(cluster, seed)
    site.dns_rules, site.instances = dns_rules, 1
    await site.build()
    rules = CALLERS[caller].replace("{service}", site.service)
    token = await cluster.create_token(rules + ' agent_prefix "" { policy = "read" }')
    kinds = set(NAMES) - {"virtual"} if caller == "no-node" else BY_SERVICE | {"query"}
    questions = [site.question(kind) for kind in sorted(kinds)]
    if caller != "no-node":
        questions.append((f"{site.service}.service.consul", "AAAA"))

    async def ask_all():
        await asyncio.sleep(5)
        responses = [await site.request(*question, token) for question in questions]
        explanations = [json.loads(body) if status == 200 else body for status, body in responses]
        for each in explanations:
            if isinstance(each, dict):  # the serial is the time
                each["Authority"] = len(each["Authority"])
        return explanations

    existing = await ask_all()
    if caller == "no-node":
        await site.put("catalog/deregister", {"Node": site.node})
    else:
        for id_ in ("app", "proxy"):
            await site.put("catalog/deregister", {"Node": site.node, "ServiceID": id_})
        await cluster.manage("DELETE", "/v1/config/ingress-gateway/edge")
    assert await ask_all() == existing
    for each in existing:
        assert isinstance(each, bytes) or (each["Unseen"] and not each["Answers"])
        assert isinstance(each, bytes) or not each["Cause"].startswith(("unknown-", "no-"))


@with_acls(1, **SETTINGS)
async def test_a_hidden_node_neither_shows_nor_makes_the_explanation_untrue(cluster):
    site = Site(cluster, 1)
    await site.build()
    rules = 'service "mix" { policy = "read" } node "public" { policy = "read" }'
    token = await cluster.create_token(rules)

    async def register(node, status):
        check = {"Name": "up", "ServiceID": "mix", "Status": status}
        body = {"Node": node, "Address": "10.7.7.7", "Service": {"Service": "mix"}, "Check": check}
        await site.put("catalog/register", body)

    async def explained():
        questions = (("7.7.7.10.in-addr.arpa", "PTR"), ("mix.service.consul", "A"))
        found = [await site.explain(*question, token=token) for question in questions]
        return [(each["Reason"], each["Answers"]) for each in found]

    await register("public", "critical")
    alone = await explained()
    await register("hidden", "passing")
    assert await explained() == alone
    assert all("caller's token" in reason for reason, _ in alone)


@with_acls(1, **SETTINGS)
async def test_an_alias_does_not_lead_to_a_hidden_service(cluster):
    site = Site(cluster, 1)
    await site.build()
    await site.register(5, ID="vault", Service="vault", Address="10.6.6.6")
    await site.register(6, ID="link", Service="shop-link", Address="vault.service.consul")
    name = "shop-link.service.consul"
    assert "10.6.6.6" in str(await site.explain(name))
    found = await site.explain(name, token=await cluster.create_token(TEAM))
    assert "10.6.6.6" not in str(found)
    assert "vault" in found["Unseen"]


@with_acls(1, **SETTINGS)
async def test_the_command_prints_the_cause_for_a_team(cluster, monkeypatch, capfd):
    lictor, site = SimulatedCLI(monkeypatch, capfd), Site(cluster, 1)
    site.dns_rules = None
    await site.build()
    team = await cluster.create_token(TEAM)
    code, text = await lictor(cluster, "dns", "explain", site.question("service")[0], token=team)
    assert (code, "no DNS token" in text, "set-agent-token dns" in text) == (1, True, True)
    code, text = await lictor(cluster, "dns", "explain", "edge.service.consul", token=team)
    assert (code, "service:read" in text) == (2, True)


@with_acls(1, **SETTINGS)
async def test_a_name_is_explained_from_the_cache_while_the_servers_are_down(cluster):
    site = Site(cluster, 1)
    site.at = "cached"
    await cluster.start_client("cached", **{"dns_config.use_cache": True})
    await asyncio.sleep(10)
    await site.build()
    name, _ = site.question("service")
    for _ in range(3):
        await site.explain(name)
        await asyncio.sleep(1)
    cluster.crash("s0")
    await asyncio.sleep(30)
    assert (await site.explain(name))["Answers"]
    assert (await site.explain("other.service.consul"))["Cause"] == "read-failed"
