"""The routes of hosts and invitations, and their records in a secondary datacenter."""

import pytest
from support.managed import ADOPT, INVITATIONS, Managed, adoption, enrollment
from support.polling import eventually
from support.simulated_cluster import simulated
from support.site.folders import Folders

from lictor.registry.errors import PermissionDenied
from lictor.registry.hosts import agent_ca, invitation_text
from lictor.registry.model.commands.hosts import RemoveHost
from lictor.registry.model.format_version import FORMAT_VERSION
from lictor.registry.model.questions.cluster import ReadReplicated

CA = "/v1/lictor/hosts/ca"


def outcome(response):
    return response.status, response.headers.get("x-lictor-error")


async def token_with(site, name, rules):
    await site.call("PUT", "/v1/acl/policy", {"Name": name, "Rules": rules})
    return (await site.call("PUT", "/v1/acl/token", {"Policies": [{"Name": name}]}))["SecretID"]


async def streams(site, name):
    status = await site.call("GET", "/v1/lictor/federation", at=name)
    return {each["Name"]: each["State"] for each in status["Streams"]}


@simulated()
async def test_an_invitation_is_made_listed_and_withdrawn(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form(clients=["c0"])
    text = invitation_text.decode(await site.invite(NamePrefix="web-", at="c0"))
    assert text.servers == (f"{cluster.world.host('s0').address}:8300",)
    assert text.root_keys == (agent_ca.inspect(site.folders.files["ca.pem"].decode()).public_key,)
    await cluster.apply(enrollment(invitation_text.encode(text), "web-1"))
    [listed] = await site.call("GET", INVITATIONS, at="c0")
    assert (listed["ID"], listed["Hosts"]) == (text.id, 1)

    path = f"{INVITATIONS}/{text.id}"
    assert await site.call("DELETE", path, at="c0")
    assert outcome(await site.response("DELETE", path)) == (404, "invitation-unknown")
    assert await site.call("GET", INVITATIONS) == []
    statuses = {name: host["Status"] for name, host in (await site.hosts(at="c0")).items()}
    assert statuses == {"c0": "alive", "s0": "alive", "web-1": "absent"}


@simulated()
async def test_invitations_that_cannot_work_are_refused(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form(adopt=False)
    assert outcome(await site.response("POST", INVITATIONS)) == (409, "hosts-unmanaged")
    assert outcome(await site.response("GET", CA)) == (404, "hosts-unmanaged")
    await site.adopt()
    for body, expected in (
        ({"Name": "s0"}, (409, "host-name-taken")),
        ({"Datacenter": "typo"}, (400, "invalid-request")),
        ({"Server": True, "BootstrapExpect": 3}, (400, "invalid-request")),
    ):
        assert outcome(await site.response("POST", INVITATIONS, body)) == expected, body
    assert await site.call("GET", INVITATIONS) == []
    first = await site.invite(Datacenter="new", Server=True, BootstrapExpect=3)
    assert invitation_text.decode(first).servers == (f"{cluster.world.host('s0').address}:8300",)


@simulated()
async def test_an_adoption_is_validated_and_repeatable(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form(adopt=False)
    good, (other, other_key) = adoption(site.folders), agent_ca.make_root(now=1e9)
    [host] = good["Hosts"]
    for wrong in (
        {"RootCertificate": "text"},
        {"RootCertificate": site.folders.files["s0/tls/cert.pem"].decode(), "RootKey": ""},
        {"RootKey": other_key},
        {"Hosts": [host | {"KeyID": "short"}]},
        {"Hosts": [host | {"Name": "a/b"}]},
        {"Hosts": [host | {"Tokens": {"agent": "text"}}]},
    ):
        assert (await site.response("PUT", ADOPT, good | wrong)).status == 400, list(wrong)
    await site.adopt()
    await site.adopt()
    foreign = {"RootCertificate": other.certificate, "RootKey": other_key}
    assert outcome(await site.response("PUT", ADOPT, good | foreign)) == (409, "conflict")
    assert (await site.call("GET", CA))["Generation"] == 1


@simulated()
async def test_without_the_key_of_the_ca_a_successor_is_prepared(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form(adopt=False)
    await site.call("PUT", ADOPT, adoption(site.folders) | {"RootKey": ""})
    found = await site.call("GET", CA)
    assert (len(found["Roots"]), found["CanSign"]) == (2, False)
    assert outcome(await site.response("POST", INVITATIONS)) == (409, "conflict")


@simulated(1)
async def test_a_cluster_without_acls_is_not_adopted(cluster, world):
    folders = Folders("", world.child_rng("folders"))
    folders.add(servers=["s0"])
    response = await cluster.response("s0", "PUT", ADOPT, adoption(folders))
    assert outcome(response) == (409, "acl-disabled")


@simulated()
async def test_each_route_and_command_needs_its_permission(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form(clients=["c0"])
    text = await site.invite()
    operator = await token_with(site, "operator", 'operator = "write"')
    reader = await token_with(site, "reader", 'acl = "read"')
    writer = await token_with(site, "writer", 'acl = "write"')
    agent = site.folders.inventory.hosts[1].agent.secret
    for secret in ("", agent, operator, reader):
        servers = cluster.agents["c0"].server.with_token(secret)
        for command in (enrollment(text, "web"), RemoveHost("dc1", "s0")):
            with pytest.raises(PermissionDenied):
                await servers.write(command)
        with pytest.raises(PermissionDenied):
            await servers.read(ReadReplicated("hosts", FORMAT_VERSION))
    for method, path, body, allowed in (
        ("GET", "/v1/lictor/hosts", b"", {operator}),
        ("GET", CA, b"", {operator}),
        ("GET", INVITATIONS, b"", {reader, writer}),
        ("POST", INVITATIONS, {}, {writer}),
        ("PUT", ADOPT, adoption(site.folders), {writer}),
        ("DELETE", f"{INVITATIONS}/{invitation_text.decode(text).id}", b"", {writer}),
    ):
        for secret in ("", agent, operator, reader, writer):
            status = await cluster.status("c0", method, path, body, token=secret)
            assert status == (200 if secret in allowed else 403), (method, path)


@simulated()
async def test_no_read_and_no_audit_record_has_a_secret(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form()
    text = await site.invite()
    await cluster.apply(command := enrollment(text, "web"))
    assert await cluster.status("s0", "DELETE", f"{INVITATIONS}/{text}") == 403
    await cluster.world.host("s0").runtime.clock.sleep(5)
    paths = ("/v1/lictor/hosts", CA, INVITATIONS, "/v1/lictor/audit")
    shown = repr([await site.call("GET", path) for path in paths])
    assert "hosts/dc1/web" in shown
    secrets = [text[:40], invitation_text.decode(text).secret, command.secret_hash, "PRIVATE KEY"]
    assert not [it for it in secrets + [token.secret for token in command.tokens] if it in shown]


@simulated()
async def test_a_secondary_follows_the_hosts_once_there_are_any(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form(secondary=["t0"], adopt=False)
    await eventually(lambda: "tokens" in site.state("t0").cursors.rows)
    assert "hosts" not in await streams(site, "t0")
    await site.adopt()
    await eventually(lambda: site.state("t0").host_secrets.rows)

    text = await site.invite(at="t0")
    assert invitation_text.decode(text).servers == (f"{cluster.world.host('t0').address}:8300",)
    await cluster.servers["t0"].write(command := enrollment(text, "web", "dc2"))
    await site.call("PUT", "/v1/catalog/register", {"Node": "web", "Address": "::1"}, at="t0")
    for name in ("s0", "t0"):
        assert set(await site.hosts(at=name)) == {"s0", "t0", "web"}
        assert command.tokens[0].accessor in site.state(name).tokens.rows

    cluster.crash("t0")
    await cluster.servers["s0"].write(RemoveHost("dc2", "web"))
    await site.start("t0")
    await eventually(lambda: len(site.state("t0").hosts.rows) == 2)
    assert "web" not in site.state("t0").nodes.rows
    assert (await streams(site, "t0"))["hosts"] == "replicating"
