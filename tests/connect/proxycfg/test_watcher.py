from __future__ import annotations

import asyncio

import pytest
from structlog.testing import capture_logs
from support.mesh.agent import MATCH, SELF, LoopClock, chain, in_virtual_time
from support.mesh.authority import DOMAIN
from support.mesh.watching import Following, agent_of_web, instance, leaf, registration

from lictor.connect.proxy.ipc import Configure, decode_to_worker, frame
from lictor.connect.proxycfg.agent_api import AgentFailure, AgentRefusal, Reply
from lictor.connect.proxycfg.settings import number
from lictor.connect.proxycfg.snapshot import Address, Ejection
from lictor.connect.proxycfg.spec import ProxySpec, UpstreamSpec
from lictor.error_codes import ErrorCode


def test_a_registration_becomes_a_snapshot():
    async def main():
        async with Following(agent_of_web()) as following:
            return following.newest

    snapshot = in_virtual_time(main)
    assert (snapshot.service, snapshot.datacenter, snapshot.trust_domain) == ("web", "dc1", DOMAIN)
    assert snapshot.public.bind == Address(host="0.0.0.0", port=21000, dual_stack=True)
    assert snapshot.public.app == Address(host="127.0.0.1", port=8080)
    assert [(rule.source, rule.action) for rule in snapshot.policy.rules] == [("api", "allow")]
    assert snapshot.policy.default_allow is False
    db, query = snapshot.upstreams
    assert [endpoint.port for endpoint in db.endpoints] == [21000, 21001]
    assert {endpoint.identity for endpoint in db.endpoints} == {
        f"spiffe://{DOMAIN}/ns/default/dc/dc1/svc/db"
    }
    assert db.clusters["db.default.dc1"].connect_timeout == 3.0
    assert [endpoint.port for endpoint in query.endpoints] == [21009]
    assert decode_to_worker(frame(Configure(snapshot))[4:]) == Configure(snapshot)
    assert "SECRET" not in repr(snapshot)


@pytest.mark.parametrize(
    ("path", "value", "seen"),
    [
        (MATCH, {"web": None}, lambda s: s.policy.rules == ()),
        ("/v1/agent/connect/ca/leaf/web", leaf("0a"), lambda s: s.leaf.serial == "0a"),
        ("/v1/discovery-chain/web", chain("web", protocol="http"),
         lambda s: s.public.protocol == "http"),
        ("/v1/health/connect/db", [], lambda s: s.upstreams[0].endpoints == ()),
        ("/v1/agent/service/web-sidecar-proxy", registration(bind_address="127.0.0.9"),
         lambda s: s.public.bind.host == "127.0.0.9"),
        ("/v1/agent/connect/ca/roots",
         {"TrustDomain": DOMAIN, "Roots": [{"RootCert": "R2", "IntermediateCerts": ["X"]}]},
         lambda s: s.roots_pem == ("R2",)),
    ],
)  # fmt: skip
def test_updates_are_published_at_once_with_a_higher_version(path, value, seen):
    async def main():
        async with Following(agent_of_web()) as following:
            before = following.newest
            assert not seen(before)
            following.agent.set(path, value)
            await asyncio.sleep(0.05)
            assert seen(following.newest)
            assert following.newest.version > before.version

    in_virtual_time(main)


DEFAULTS = {
    "Kind": "service-defaults",
    "Name": "web",
    "Protocol": "",
    "MaxInboundConnections": 30,
    "UpstreamConfig": {
        "Defaults": {
            "ConnectTimeoutMs": 1500,
            "Limits": {"MaxConnections": 7, "MaxPendingRequests": 8, "MaxConcurrentRequests": 9},
            "EnvoyClusterJSON": "{}",
        },
        "Overrides": [
            {"Name": "other", "ConnectTimeoutMs": 1},
            {
                "Name": "db",
                "PassiveHealthCheck": {
                    "Interval": "20s", "MaxFailures": 2, "EnforcingConsecutive5xx": 80,
                    "MaxEjectionPercent": 30, "BaseEjectionTime": 9_000_000_000,
                },
            },
        ],
    },
}  # fmt: skip
EVERYWHERE = {
    "Kind": "proxy-defaults",
    "Name": "global",
    "Config": {"protocol": "http", "local_connect_timeout_ms": 250, "max_inbound_connections": 1},
}


def test_config_entries_supply_defaults():
    """For an upstream those of the service that calls it; nearer ones win."""

    async def main():
        agent = agent_of_web()
        agent.set("/v1/config/service-defaults/web", DEFAULTS)
        agent.set("/v1/config/proxy-defaults/global", EVERYWHERE)
        async with Following(agent) as following:
            central = following.newest
            own = registration(max_inbound_connections=5)
            own["Proxy"]["Upstreams"][0]["Config"] = {"limits": {"max_connections": 3}}
            agent.set("/v1/agent/service/web-sidecar-proxy", own)
            await asyncio.sleep(1)
            return central, following.newest

    with capture_logs() as logs:
        central, nearer = in_virtual_time(main)
    assert [each["setting"] for each in logs] == [
        "upstream db: envoy_cluster_json has no effect with the built-in proxy"
    ]
    public, (db, query) = central.public, central.upstreams
    assert (public.protocol, public.connect_timeout, public.max_connections) == ("tcp", 0.25, 30)
    limits = (db.max_connections, db.max_pending_requests, db.max_concurrent_requests)
    assert limits == (7, 8, 9)
    assert db.clusters["db.default.dc1"].connect_timeout == 1.5
    assert db.ejection == Ejection(
        max_failures=2, interval=20.0, enforcing=80, base_time=9.0, max_percent=30
    )
    assert query.max_connections == 0
    assert nearer.public.max_connections == 5
    assert (nearer.upstreams[0].max_connections, nearer.upstreams[0].max_pending_requests) == (3, 0)
    assert nearer.upstreams[0].ejection == db.ejection


def test_a_failover_target_is_used_while_the_first_has_no_endpoint():
    async def main():
        agent = agent_of_web()
        agent.set("/v1/discovery-chain/db", chain("db", failover=["spare"]))
        agent.set("/v1/health/connect/db", [instance("db", 21000, "critical")])
        agent.set("/v1/health/connect/spare", [instance("spare", 21005)])
        async with Following(agent) as following:
            return following.newest.upstreams[0]

    (endpoint,) = in_virtual_time(main).endpoints
    assert (endpoint.port, endpoint.identity.rpartition("/")[2]) == (21005, "spare")


def test_a_warning_instance_has_its_registered_weight():
    async def main():
        agent = agent_of_web()
        found = [instance("db", 1, "warning", Warning=3), instance("db", 2, "warning", Warning=0)]
        agent.set("/v1/health/connect/db", found)
        async with Following(agent) as following:
            return following.newest.upstreams[0].endpoints

    assert [(each.port, each.weight) for each in in_virtual_time(main)] == [(1, 3)]


def test_unneeded_watches_are_cancelled():
    async def main():
        async with Following(agent_of_web()) as following:
            waiting = following.agent.waiting
            without = registration()
            without["Proxy"]["Upstreams"] = []
            following.agent.set("/v1/agent/service/web-sidecar-proxy", without)
            await asyncio.sleep(11)
            following.agent.requests.clear()
            await asyncio.sleep(100)
            assert following.newest.upstreams == ()
            assert following.agent.waiting == waiting - 2
            assert not [path for path, _ in following.agent.requests if "db" in path]

    in_virtual_time(main)


class EarlyClock(LoopClock):
    """Wakes a little early, as timers of milliseconds may, and goes on between any two looks."""

    def __init__(self, step):
        self.step = step
        self.looks = 0

    def now(self):
        self.looks += 1
        return super().now() + self.looks * self.step

    async def wait(self, event, *, until):
        early = None if until is None else until - self.looks * self.step - 0.001
        return await super().wait(event, until=early)


@pytest.mark.parametrize("step", [0.0001, 0.0003, 0.0005, 0.0008])
def test_the_policy_fails_closed_if_its_deadline_falls_between_clock_reads(step):
    async def main():
        clock = EarlyClock(step)
        async with Following(agent_of_web(), clock=clock, fail_closed_after=60.0) as following:
            following.agent.leave()
            await asyncio.sleep(200)
            assert following.feed.status().closed
            assert following.newest.policy.closed

    in_virtual_time(main)


def test_the_last_policy_holds_until_the_agent_is_away_for_too_long():
    async def main():
        async with Following(agent_of_web(), fail_closed_after=600.0) as following:
            following.agent.leave()
            await asyncio.sleep(500)
            status = following.feed.status()
            assert (status.ready, status.closed) == (True, "")
            assert 400 < status.stale <= 500
            assert MATCH in status.failing
            assert following.newest.policy.closed == ""
            await asyncio.sleep(200)
            assert following.newest.policy.closed == (
                "the agent has confirmed no intention for 600 seconds"
            )
            following.agent.come_back()
            await asyncio.sleep(20)
            assert following.newest.policy.closed == ""
            assert following.feed.status().failing == {}
            assert following.statuses.count((MATCH, None)) == 1

    in_virtual_time(main)


def test_the_default_policy_of_a_restarted_agent_applies_at_once():
    async def main():
        agent = agent_of_web()
        agent.set(SELF, {"DebugConfig": {"DefaultIntentionPolicy": "allow"}})
        async with Following(agent) as following:
            assert following.newest.policy.default_allow
            agent.leave()
            await asyncio.sleep(1)
            agent.set(SELF, {"DebugConfig": {"DefaultIntentionPolicy": "deny"}})
            agent.come_back()
            await asyncio.sleep(5)
            assert not following.newest.policy.default_allow

    in_virtual_time(main)


@pytest.mark.parametrize(
    ("refusal", "denied"),
    [
        (AgentRefusal(403, "any words", code=ErrorCode.TOKEN_REQUIRED), [MATCH]),
        (AgentRefusal(500, 'no service "Permission denied"'), []),
    ],
)
def test_a_failing_watch_counts_as_denied_by_its_code(refusal, denied):
    async def main():
        async with Following(agent_of_web()) as following:
            following.agent.set(MATCH, refusal)
            await asyncio.sleep(5)
            status = following.feed.status()
            assert (list(status.failing), list(status.denials)) == ([MATCH], denied)

    in_virtual_time(main)


def test_the_policy_closes_if_the_intentions_of_a_new_service_cannot_be_read():
    async def main():
        async with Following(agent_of_web(), fail_closed_after=60.0) as following:
            moved = registration()
            moved["Proxy"]["DestinationServiceName"] = "shop"
            following.agent.set("/v1/agent/service/web-sidecar-proxy", moved)
            following.agent.set(MATCH, AgentRefusal(403, "Permission denied"))
            await asyncio.sleep(70)
            assert following.newest.policy.closed

    in_virtual_time(main)


@pytest.mark.parametrize(
    ("verdict", "allow"),
    [
        ({"Authorized": True, "Reason": "Default behavior configured by ACLs"}, True),
        ({"Authorized": False, "Reason": "Default behavior configured by ACLs"}, False),
        ({"Authorized": True, "Reason": "Matched intention: ALLOW default/* => web"}, False),
    ],
)
def test_the_default_policy_is_probed_if_the_agent_hides_its_settings(verdict, allow):
    async def main():
        agent = agent_of_web()
        agent.set(SELF, AgentRefusal(403, "Permission denied"))
        agent.set("/v1/agent/connect/authorize", verdict)
        async with Following(agent) as following:
            assert following.newest.policy.default_allow is allow

    in_virtual_time(main)


def test_a_proxy_of_the_command_line_needs_no_registration():
    async def main():
        upstream = UpstreamSpec("db", Address(host="127.0.0.1", port=9001))
        spec = ProxySpec("web", "web", upstreams=(upstream,))
        agent = agent_of_web()
        agent.set("/v1/agent/service/web-sidecar-proxy", AgentRefusal(404, "unknown service"))
        async with Following(agent, spec) as following:
            return following.newest

    snapshot = in_virtual_time(main)
    assert snapshot.public is None
    assert len(snapshot.upstreams[0].endpoints) == 2


@pytest.mark.parametrize(
    ("expected", "number_"),
    [("7", 7.0), (-1, 0.0), ("inf", 5.0), ("nan", 5.0), (10**400, 5.0), (True, 5.0), ([], 5.0)],
)
def test_a_non_numeric_setting_is_ignored(expected, number_):
    assert number({"limit": expected}, "limit", 5.0) == number_


def test_a_service_that_is_no_proxy_is_refused_by_name():
    async def main():
        agent = agent_of_web()
        agent.set("/v1/agent/service/web-sidecar-proxy", registration() | {"Kind": ""})
        async with Following(agent) as following:
            assert following.published == []
            (why,) = following.feed.status().failing.values()
            assert why == "service web-sidecar-proxy is not a connect-proxy"

    in_virtual_time(main)


def test_retries_to_a_failing_agent_back_off():
    async def main():
        agent = agent_of_web()
        agent.leave()
        async with Following(agent) as following:
            await asyncio.sleep(600)
            return len(following.agent.requests)

    assert in_virtual_time(main) < 900


def test_a_non_utf8_response_is_an_agent_failure():
    with pytest.raises(AgentFailure, match=r"Unexpected answer: .*UTF-8"):
        Reply(b'["\xff"]').decode(list[str])


@pytest.mark.parametrize(("policy", "acls"), [("deny", "allow"), ("allow", "deny")])
def test_default_intention_policy_overrides_the_acl_default(policy, acls):
    agent = agent_of_web()
    shown = {"ACLsEnabled": True, "ACLDefaultPolicy": acls, "DefaultIntentionPolicy": policy}
    agent.set(SELF, {"DebugConfig": shown})

    async def main():
        async with Following(agent) as following:
            return following.newest

    assert in_virtual_time(main).policy.default_allow is (policy == "allow")


@pytest.mark.parametrize(
    ("own", "central", "bound"),
    [
        ({}, "127.0.0.2", Address(host="127.0.0.2", port=21000)),
        ({"bind_address": "127.0.0.3"}, "127.0.0.2", Address(host="127.0.0.3", port=21000)),
        ({}, "0.0.0.0", Address(host="0.0.0.0", port=21000, dual_stack=True)),
    ],
)
def test_proxy_defaults_supply_the_bind_address(own, central, bound):
    async def main():
        agent = agent_of_web()
        agent.set("/v1/agent/service/web-sidecar-proxy", registration(**own))
        entry = EVERYWHERE | {"Config": {"bind_address": central}}
        agent.set("/v1/config/proxy-defaults/global", entry)
        async with Following(agent) as following:
            return following.newest

    assert in_virtual_time(main).public.bind == bound
