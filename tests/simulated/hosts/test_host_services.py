"""What a host may do by itself: the services of its invitation, and root's commands."""

import json

from support.managed import INVITATIONS, Managed, start_enrolled
from support.polling import eventually
from support.simulated_cluster import simulated

from lictor.registry.model.commands.federation import InitializeIdentity
from lictor.registry.model.questions.cluster import ReadReplicated
from lictor.registry.state.store import ONLY

REGISTER = "/v1/agent/service/register"


async def invited(cluster, tmp_path):
    """A site whose host ``app`` may have web and db, and has files for web and bank."""
    site = await Managed(cluster, tmp_path).form()
    files = [{"name": name, "port": 80} for name in ("web", "bank")]
    text = await site.invite(Services=["web", "db"])
    agent = await start_enrolled(cluster, "app", text, services=files)
    await eventually(lambda: ("app", "web") in site.state().services.rows)
    return site, agent


@simulated()
async def test_a_host_has_a_token_for_each_service_until_it_is_removed(cluster, tmp_path):
    site, agent = await invited(cluster, tmp_path)
    (refusal,) = await cluster.world.host("app").spawn(agent.host.refused_services())
    assert "bank" in refusal
    first = dict(agent.tokens.services)
    for token, status in (("", 403), (first["web"], 403), (first["db"], 200)):
        response = await cluster.response("app", "PUT", REGISTER, {"Name": "db"}, token=token)
        assert response.status == status

    def secrets():
        return {token.secret_id for token in site.state().tokens.rows.values()}

    await site.call("PUT", "/v1/lictor/rotation", {"Secret": "agent-ca"})
    await eventually(lambda: site.state().host_trust.rows[ONLY].rotation is None, within=400)
    assert secrets().isdisjoint(first.values())
    await site.call("PUT", "/v1/catalog/deregister", {"Node": "app"})
    expected = {("s0", "consul"), ("app", "web"), ("app", "db")}
    await eventually(lambda: set(site.state().services.rows) == expected, within=200)

    await site.call("DELETE", "/v1/lictor/host/app")
    assert secrets().isdisjoint(agent.tokens.services.values())
    for name in ("", "web,db", "*", "consul"):
        assert (await site.response("POST", INVITATIONS, {"Services": [name]})).status == 400


@simulated()
async def test_an_invitation_with_services_does_not_stop_an_older_secondary(cluster, tmp_path):
    site, _ = await invited(cluster, tmp_path)
    primary = cluster.agents["s0"].server.with_token(site.token)
    await primary.write(InitializeIdentity("primary"))
    for version, services in ((11, ()), (12, ("db", "web"))):
        changes = (await primary.read(ReadReplicated("hosts", version))).value.content
        assert [each.services for each in changes.invitations] == [services]
        assert "app" in [each.name for each in changes.hosts]


@simulated()
async def test_root_operates_only_its_own_agent(cluster, tmp_path):
    site, agent = await invited(cluster, tmp_path)
    agent.tokens.root = "secret"

    def as_root(method, path, body=b"", at="app"):
        return cluster.response(at, method, path, body, token="secret")

    for path in ("maintenance", "service/maintenance/web"):
        for enable, checks in (("true", 2), ("false", 1)):
            await as_root("PUT", f"/v1/agent/{path}?enable={enable}")
            assert len(await site.call("GET", "/v1/health/node/app")) == checks
    assert b"bank" in (await as_root("GET", "/v1/lictor/doctor")).body

    assert (await as_root("GET", "/v1/agent/self", at="s0")).status == 403
    assert (await as_root("GET", "/v1/agent/connect/ca/leaf/bank")).status == 403
    assert (await as_root("PUT", "/v1/agent/force-leave/s0")).status == 403
    assert (await as_root("PUT", "/v1/catalog/deregister", {"Node": "s0"})).status == 403
    await as_root("PUT", REGISTER, {"Name": "bank"})
    assert await site.call("GET", "/v1/catalog/service/bank") == []

    cluster.crash("s0")
    assert len(json.loads((await as_root("GET", "/v1/agent/members")).body)) == 2
