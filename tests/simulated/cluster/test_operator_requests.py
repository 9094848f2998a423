"""Every operator request is declared, and a server does what the declaration says."""

from contextlib import suppress
from functools import cache

import pytest
from formats.samples import decoded, stored_samples
from support.polling import eventually
from support.simulated_cluster import simulated

from lictor.registry.errors import NoToken, PermissionDenied, Refused
from lictor.registry.model.operator.agents import ListAgents, ReadCallers, ReportAgent
from lictor.registry.model.operator.base import OperatorRequest
from lictor.registry.model.operator.cluster import ChangeKeyrings, ListKeyrings, ListPeers
from lictor.registry.model.operator.federation import (
    ReadReplication,
    ReadStanding,
    SignIntermediate,
)
from lictor.registry.model.operator.hosts import SurveyHosts
from lictor.registry.model.operator.mesh import (
    ListProxies,
    ReadServiceTraffic,
    ReadTraffic,
    ReadTrafficRows,
)
from lictor.registry.model.operator.migration import ForwardToConsul, RecoverMigration
from lictor.registry.model.operator.tokens import BootstrapToken, LogIn, LogOut
from lictor.registry.model.operator.union import RESULTS
from lictor.registry.rpc.protocol import Operate, Redirect, plain_call
from lictor.registry.server.operations.declarations import DECLARATIONS, Sender, operation, public

ROOT = "aaaaaaaa-1111-1111-1111-111111111111"
UNKNOWN = "bbbbbbbb-1111-1111-1111-111111111111"
ACLS = {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": ROOT}}


@cache
def sample_requests():
    calls = (decoded(each) for each in stored_samples() if each["format"] == "rpc-call")
    requests = [call.order for call in map(plain_call, calls) if isinstance(call, Operate)]
    assert set(map(type, requests)) == set(RESULTS)
    return requests


@simulated(1)
async def test_every_operator_request_has_a_declaration_and_an_endpoint(cluster):
    requests = set(OperatorRequest.__subclasses__())
    assert set(DECLARATIONS) == requests, "write a handler with @operation"
    assert set(cluster.servers["s0"].operations.endpoints) == requests, "register its endpoint"


async def assert_refused_without_declaration(cluster):
    server = cluster.servers[await cluster.leader()].with_token(ROOT)
    assert (await server.operate(ListPeers())).servers
    with pytest.MonkeyPatch.context() as patch:
        patch.delitem(DECLARATIONS, ListPeers)
        with pytest.raises(Refused):
            await server.operate(ListPeers())


@simulated(1)
async def test_an_undeclared_request_is_refused_without_acls(cluster):
    await assert_refused_without_declaration(cluster)


@simulated(1, acl=ACLS)
async def test_an_undeclared_request_is_refused_for_a_management_token(cluster):
    await eventually(lambda: cluster.servers["s0"].authorizer_of(ROOT))
    await assert_refused_without_declaration(cluster)


def test_a_declaration_needs_a_rule_the_right_result_and_a_request_of_its_own(monkeypatch):
    async def handler(_self, _request: ListPeers, _: Sender) -> bool:
        return True

    with pytest.raises(TypeError, match="ACL rule"):
        operation(acl=None, at="any")
    with pytest.raises(TypeError, match="already"):
        operation(acl=public, at="any")(handler)
    monkeypatch.delitem(DECLARATIONS, ListPeers)
    with pytest.raises(TypeError, match="must return"):
        operation(acl=public, at="any")(handler)


@simulated(1, acl=ACLS)
async def test_only_these_requests_need_no_permission(cluster):
    enforcer = cluster.servers[await cluster.leader()]._acl
    requests = sample_requests()

    async def admitted(secret):
        is_filtered = {}
        for request in requests:
            with suppress(NoToken, PermissionDenied):
                authorized = await enforcer.authorize(secret, Operate(request))
                is_filtered[type(request)] = authorized.filter is not None
        return is_filtered

    assert await admitted(UNKNOWN) == dict.fromkeys(
        (BootstrapToken, ForwardToConsul, RecoverMigration), False
    )
    assert await admitted("") == {
        **dict.fromkeys((BootstrapToken, LogIn, LogOut, ReadReplication), False),
        SurveyHosts: True,  # only counts
        ReadStanding: False,
        ForwardToConsul: False,  # Consul authorizes it
        RecoverMigration: False,  # the same
        ReportAgent: False,  # only an empty one
        **dict.fromkeys((ListAgents, ListProxies, ReadTraffic, ReadTrafficRows), True),
        ReadServiceTraffic: True,
    }


@simulated(2, connect={"enabled": False})
async def test_a_follower_redirects_what_only_the_leader_can_execute(cluster):
    follower = cluster.servers[await cluster.follower()]
    anywhere = (ListKeyrings, ChangeKeyrings, ReadCallers)
    disabled = (BootstrapToken, LogIn, LogOut, SignIntermediate)
    local = (ListPeers(stale=True), ReadStanding(stale=True), ListAgents(local=True))
    for request in sample_requests():
        is_answered = not isinstance(await follower.rpc.handle(Operate(request)), Redirect)
        assert is_answered == (isinstance(request, anywhere + disabled) or request in local), (
            request
        )
