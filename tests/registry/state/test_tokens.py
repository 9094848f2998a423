"""Writes and reads of ACL tokens, policies and roles."""

from __future__ import annotations

import pytest
from support.catalog import Log, auth_method, policy, token, uid

from lictor.registry.errors import PermissionDenied, Refused
from lictor.registry.model.acl import (
    ANONYMOUS_ID,
    MANAGEMENT_ID,
    ACLRole,
    BindingRule,
    Link,
    ServiceIdentity,
)
from lictor.registry.model.commands.acl import (
    BootstrapACL,
    DeleteAuthMethod,
    DeletePolicy,
    DeleteToken,
    ExpireTokens,
    InitializeACL,
    SetAuthMethod,
    SetBindingRule,
    SetPolicy,
    SetRole,
    SetToken,
)
from lictor.registry.model.questions.acl import ListTokens, ReadOwnToken, ReadToken
from lictor.registry.state.store import State

HOUR = 3600 * 1_000_000_000


@pytest.fixture
def log():
    log = Log()
    log.do(InitializeACL())
    return log


def test_initialization_creates_the_builtin_acl_records(log):
    assert set(log.state.policies.rows) == {MANAGEMENT_ID}
    assert set(log.state.tokens.rows) == {ANONYMOUS_ID}
    assert log.do(InitializeACL()) is False


def test_bootstrap_works_once_and_again_with_the_reset_index(log):
    assert log.do(BootstrapACL(token(1))) == uid(1)
    made = log.value(ReadToken(uid(1)))
    assert made.policies == (Link(id=MANAGEMENT_ID, name="global-management"),)
    at = log.index
    refused = log.do(BootstrapACL(token(2)))
    assert isinstance(refused, PermissionDenied)
    assert f"(reset index: {at})" in str(refused)
    assert "999" in str(log.do(BootstrapACL(token(2), reset=999)))
    assert log.do(BootstrapACL(token(2), reset=at)) == uid(2)


def test_an_initial_management_token_consumes_the_bootstrap():
    log = Log()
    log.do(InitializeACL(token(1, secret_id="mine")))
    assert log.value(ReadOwnToken("mine")).accessor_id == uid(1)
    assert isinstance(log.do(BootstrapACL(token(2))), PermissionDenied)
    log.do(InitializeACL(token(3, secret_id="mine")))  # another leader
    assert uid(3) not in log.state.tokens.rows


def test_links_are_by_name_or_id_and_follow_what_they_lead_to(log):
    log.do(SetPolicy(policy(1000, name="one")))
    log.do(SetRole(ACLRole(id=uid(5), name="r", description="", create_index=0, modify_index=0)))
    links = (Link(id="", name="ONE"), Link(id=policy(1000, name="one").id))
    log.do(SetToken(token(policies=links, roles=(Link(id="", name="r"),))))
    seen = log.answers.get(ReadToken(uid(1)))
    assert [link.name for link in seen.value.policies] == ["one"]
    log.do(SetPolicy(policy(1000, name="renamed"), exists=True))
    assert not seen.live
    assert [link.name for link in log.value(ReadToken(uid(1))).policies] == ["renamed"]
    assert log.value(ListTokens(policy=policy(1000, name="one").id)) == [
        log.value(ReadToken(uid(1)))
    ]
    log.do(DeletePolicy(policy(1000, name="one").id))
    assert log.value(ReadToken(uid(1))).policies == ()


def test_secret_and_expiration_are_immutable(log):
    log.do(SetToken(token(), ttl=HOUR))
    for changes in (
        {"secret_id": uid(7)},
        {"local": True},
        {"auth_method": "m"},
        {"expires_at": 5 * HOUR},
    ):
        assert isinstance(log.do(SetToken(token(**changes), exists=True)), Refused), changes
    assert log.do(SetToken(token(secret_id="", description="new"), exists=True)) == uid(1)
    kept = log.state.tokens.rows[uid(1)]
    assert (kept.description, kept.secret_id, kept.expires_at) == ("new", uid(101), HOUR)


def test_only_expired_tokens_are_deleted(log):
    log.do(SetToken(token(1), ttl=HOUR))
    log.do(SetToken(token(2), ttl=2 * HOUR))
    log.do(SetToken(token(3)))
    log.time = HOUR
    assert log.do(ExpireTokens()) == 1
    assert set(log.state.tokens.rows) == {ANONYMOUS_ID, uid(2), uid(3)}
    assert log.value(ReadOwnToken(uid(101))) is None


def test_identities_are_deduplicated_and_sorted(log):
    log.do(
        SetToken(
            token(
                service_identities=(
                    ServiceIdentity(service_name="web", datacenters=("dc2",)),
                    ServiceIdentity(service_name="db"),
                    ServiceIdentity(service_name="web", datacenters=("dc1", "dc2")),
                    ServiceIdentity(service_name="db", datacenters=("dc1",)),
                )
            )
        )
    )
    assert log.state.tokens.rows[uid(1)].service_identities == (
        ServiceIdentity(service_name="db"),
        ServiceIdentity(service_name="web", datacenters=("dc1", "dc2")),
    )


def test_an_auth_method_takes_its_rules_and_tokens_with_it(log):
    method = auth_method("M")
    rule = BindingRule(
        id=uid(1), description="", auth_method="m", selector="", bind_type="service",
        bind_name="web", create_index=0, modify_index=0,
    )  # fmt: skip
    assert log.do(SetAuthMethod(method)) == "M"
    assert log.do(SetBindingRule(rule)) == uid(1)
    log.do(SetToken(token(auth_method="M")))
    log.do(DeleteAuthMethod("m"))
    late = log.do(SetToken(token(2, auth_method="M")))  # from a login that was in progress
    assert isinstance(late, Refused)
    assert not log.state.binding_rules.rows
    assert set(log.state.tokens.rows) == {ANONYMOUS_ID}


def test_secrets_are_in_no_history_topic_or_repr(log):
    log.do(SetToken(token()))
    log.with_history()
    log.do(SetToken(token(description="new"), exists=True))
    topics = repr(log.touched)
    log.do(DeleteToken(uid(1)))
    remembered = repr((log.state.history.commits, log.state.audit.read(0)))
    commands = repr([SetToken(token()), BootstrapACL(token()), ReadOwnToken(uid(101))])
    assert uid(101) not in topics + remembered + commands + repr(log.state.tokens.memory())


def test_acl_records_survive_a_snapshot(log):
    log.do(BootstrapACL(token(1)))
    log.do(SetPolicy(policy(1000, name="one")))
    chunks = []
    log.state.snapshot().write_to(chunks.append)
    restored = State.restored(chunks)
    for name in ("tokens", "policies", "bootstrap"):
        assert getattr(restored, name).rows == getattr(log.state, name).rows
