"""A rejected credential closes a proxy; an outage of the servers does not."""

import asyncio
import ssl

import pytest
from support.mesh.agent import MATCH, in_virtual_time
from support.mesh.watching import Following, agent_of_web

from lictor.connect.proxycfg.agent_api import AgentRefusal, AgentUnreachable, Credential
from lictor.error_codes import ErrorCode

AUTHORIZE = "/v1/internal/acl/authorize"
DEFAULTS = "/v1/config/service-defaults/web"
LEAF = "/v1/agent/connect/ca/leaf/web"
UNKNOWN = AgentRefusal(403, "ACL not found")
DENIED = AgentRefusal(403, "Permission denied")
NO_LEADER = AgentRefusal(500, "No cluster leader")
NO_PRIMARY = AgentRefusal(403, "Permission denied", code=ErrorCode.TOKEN_UNRESOLVED)


def allows(*decisions):
    return [{"Allow": bool(each)} for each in decisions]


def tls_failure(reason):
    failure = AgentUnreachable(reason)
    failure.__cause__ = ssl.SSLError()
    failure.__cause__.reason = reason
    return failure


def answer(agent, answers):
    for path, value in answers.items():
        agent.set(path, value)


@pytest.mark.parametrize(
    "answers",
    [
        {MATCH: UNKNOWN},
        {MATCH: DENIED, AUTHORIZE: allows(0, 0, 0), DEFAULTS: DENIED},
        {MATCH: DENIED, AUTHORIZE: allows(1, 1, 0)},
        {LEAF: DENIED, AUTHORIZE: allows(1, 0, 1)},
        {MATCH: tls_failure("TLSV1_ALERT_UNKNOWN_CA")},
        {MATCH: tls_failure("SSLV3_ALERT_CERTIFICATE_EXPIRED")},
        {MATCH: tls_failure("CERTIFICATE_VERIFY_FAILED")},
    ],
)
def test_a_rejected_proxy_is_not_ready_then_closes_and_recovers(answers):
    async def main():
        agent = agent_of_web()
        good = dict(agent.answers)
        async with Following(agent, credential_grace=30) as following:
            answer(agent, answers)
            await asyncio.sleep(0.1)
            status = following.feed.status()
            assert status.credential_error
            assert not status.ready
            await asyncio.sleep(29)
            assert not following.newest.policy.closed
            agent.leave()  # which must not stop the clock
            await asyncio.sleep(1)
            assert following.newest.policy.closed
            await asyncio.sleep(20)
            assert following.newest.policy.is_revoked
            agent.answers = good
            agent.come_back()
            await asyncio.sleep(5.1)
            assert following.feed.status().ready
            assert not following.newest.policy.closed
            assert not following.feed.status().failing

    in_virtual_time(main)


@pytest.mark.parametrize(
    "answers",
    [
        {MATCH: NO_LEADER},
        {MATCH: DENIED, AUTHORIZE: allows(0, 0, 0), DEFAULTS: NO_LEADER},
        {MATCH: DENIED, LEAF: DENIED, AUTHORIZE: DENIED, DEFAULTS: NO_LEADER},
        {MATCH: DENIED, AUTHORIZE: DENIED, DEFAULTS: NO_PRIMARY},
        {MATCH: DENIED, AUTHORIZE: allows(0, 0, 0)},  # the agent has not yet seen the servers again
    ],
)
@pytest.mark.parametrize("limit", [None, 60])
def test_an_outage_of_the_servers_closes_only_a_proxy_that_asks_for_it(answers, limit, monkeypatch):
    monkeypatch.setattr("lictor.connect.proxycfg.credential_grace.FAIL_CLOSED_AFTER", 60)

    async def main():
        agent = agent_of_web()
        async with Following(agent, credential_grace=0, fail_closed_after=limit) as following:
            answer(agent, answers)
            await asyncio.sleep(100)
            assert following.feed.status().ready
            assert any(each.policy.closed for each in following.published) == bool(limit)
            agent.leave()
            await asyncio.sleep(70)
            agent.come_back()
            await asyncio.sleep(10)
            assert following.newest.policy.closed

    in_virtual_time(main)


def test_lost_permissions_are_noticed_within_five_seconds_although_no_watch_returns():
    async def main():
        agent = agent_of_web()
        agent.credential = lambda: Credential("token")
        agent.set(AUTHORIZE, allows(1, 1, 1))
        async with Following(agent, credential_grace=30) as following:
            agent.answers |= {AUTHORIZE: (1, allows(1, 1, 0)), MATCH: (1, DENIED)}
            await asyncio.sleep(5)
            assert following.feed.status().credential_error

    in_virtual_time(main)


def test_a_rejected_token_is_tried_rarely_and_a_new_one_at_once():
    async def main():
        agent = agent_of_web()
        good, agent.credential = dict(agent.answers), lambda: Credential("old")
        async with Following(agent, credential_grace=30) as following:
            answer(agent, {line.split()[1]: UNKNOWN for line, _ in agent.requests})
            await asyncio.sleep(20)
            agent.requests.clear()
            await asyncio.sleep(100)
            assert len(agent.requests) <= 40
            agent.answers, agent.credential = good, lambda: Credential("new")
            await asyncio.sleep(0.6)
            assert not following.newest.policy.closed

    in_virtual_time(main)


@pytest.mark.parametrize("before", [{}, {MATCH: UNKNOWN}, {MATCH: NO_LEADER}])
def test_the_proxy_of_a_removed_host_closes_without_a_grace_until_the_host_is_back(before):
    async def main():
        agent = agent_of_web()
        good = dict(agent.answers)
        async with Following(agent, credential_grace=3600) as following:
            answer(agent, before)
            await asyncio.sleep(20)
            agent.set(MATCH, AgentRefusal(403, "", code=ErrorCode.HOST_REMOVED))
            await asyncio.sleep(5.1)
            assert following.newest.policy.is_revoked
            agent.leave()
            await asyncio.sleep(60)
            assert following.newest.policy.is_revoked
            agent.answers = good
            agent.come_back()
            await asyncio.sleep(5.1)
            agent.set(MATCH, UNKNOWN)  # which has its grace again
            await asyncio.sleep(5)
            assert not following.newest.policy.closed

    in_virtual_time(main)
