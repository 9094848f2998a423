"""Which tokens anti-entropy tries for which part of a write."""

from support.catalog import check, node, service

from lictor.registry.agent.local_state import LocalService, LocalState
from lictor.registry.agent.sync.removals import MAX_DENIALS, Removals
from lictor.registry.agent.sync.tokens import SyncBatch, Tokens
from lictor.registry.model.commands.catalog import RegisterEntity

N1 = node("n1")


def registered(*, service_token, check_token):
    local = LocalState("n1")
    web = LocalService(record=service("web"), token=service_token, source="remote", sidecar=False)
    local.add_service(web, now=0.0)
    probe = check("n1", "c", service_id="web", service_name="web")
    local.add_check(probe, None, now=0.0, token=check_token)
    tokens = Tokens(local)
    tokens.registered("service", "web")
    tokens.registered("check", "c")
    return local, tokens, RegisterEntity(N1, service("web"), (probe,))


def test_the_node_uses_the_agent_token_and_a_service_syncs_with_its_checks():
    _, tokens, command = registered(service_token="s", check_token="s")
    together = RegisterEntity(N1, command.service, command.checks, skip_node_update=True)
    assert list(tokens.batches(command)) == [
        SyncBatch(RegisterEntity(N1), (None,)),
        SyncBatch(together, ("s",)),
    ]


def test_a_check_with_another_token_goes_by_itself_and_never_with_the_agent_token():
    _, tokens, command = registered(service_token="s", check_token="c")
    tokens.authorized("web", "caller")
    parts = list(tokens.batches(command))
    assert [part.tokens for part in parts] == [(None,), ("s", "caller"), ("c", "caller", "s")]
    assert parts[2].command.checks == command.checks


def test_a_removal_tries_the_caller_then_the_agent_then_the_registration():
    _, tokens, _ = registered(service_token="s", check_token="c")
    tokens.authorized("web", "caller")
    assert tokens.removed("check", "c").tokens == ("caller", None, "c", "s")
    assert tokens.removed("service", "web").tokens == ("caller", None, "s")


def test_an_entity_deregistered_after_planning_is_not_written():
    local, tokens, command = registered(service_token="s", check_token="c")
    local.remove_service("web", now=0.0)
    assert list(tokens.batches(command)) == [SyncBatch(RegisterEntity(N1), (None,))]


def test_a_removal_that_is_always_denied_is_given_up_in_the_end():
    _, tokens, _ = registered(service_token="s", check_token="s")
    removals, removal = Removals(), tokens.removed("check", "c")
    removals.add(removal)
    for _ in range(MAX_DENIALS):
        assert removals.is_pending(removal)
        removals.conclude(removal, denied=True)
    assert not removals.pending
