"""What one datacenter's tokens, policies and roles lack to be those of another."""

from __future__ import annotations

from support.catalog import Log, policy, token, uid

from lictor.registry.model.acl import ANONYMOUS_ID, Link
from lictor.registry.model.commands.acl import InitializeACL, SetPolicy, SetToken
from lictor.registry.model.commands.federation import CopyPolicies, CopyTokens
from lictor.registry.model.questions.acl import ListPolicies, ListTokens
from lictor.registry.server.federation.older_servers import BATCH_BYTES, copies


def test_only_changed_records_are_written_regardless_of_index():
    ours = [policy(1, modify_index=7), policy(2), policy(3)]
    theirs = [policy(1, modify_index=9), policy(2, rules="new"), policy(4)]
    assert copies(CopyPolicies, ours, theirs) == [
        CopyPolicies(gone=(uid(3),)),
        CopyPolicies(written=(policy(2, rules="new"), policy(4))),
    ]
    assert copies(CopyPolicies, ours, ours) == []


def test_local_tokens_and_the_anonymous_token_stay():
    ours = [token(1, local=True), token(2), token(3, accessor_id=ANONYMOUS_ID)]
    assert copies(CopyTokens, ours, [token(4, local=True)]) == [CopyTokens(gone=(uid(2),))]


def test_many_long_policies_come_in_entries_that_the_log_takes():
    theirs = [policy(number, rules="#" * (BATCH_BYTES - 1000)) for number in range(5)]
    commands = copies(CopyPolicies, [], theirs)
    assert [len(command.written) for command in commands] == [2, 2, 1]


def test_applying_the_diff_converges():
    there, here = Log(), Log()
    there.time = 5
    for log in (there, here):
        log.do(InitializeACL())
    there.do(SetPolicy(policy(1)))
    there.do(SetToken(token(2, policies=(Link(id=uid(1)),))))
    here.do(SetToken(token(3)))
    for kind, question, table in (
        (CopyTokens, ListTokens(), here.state.tokens),  # before what they are linked to
        (CopyPolicies, ListPolicies(), here.state.policies),
    ):
        theirs = there.answers.get(question).value
        for command in copies(kind, table.rows.values(), theirs):
            here.do(command)
        assert copies(kind, table.rows.values(), theirs) == []
    assert set(here.state.tokens.rows) == {ANONYMOUS_ID, uid(2)}
    assert [link.name for link in here.answers.get(ListTokens()).value[1].policies] == ["p1"]
