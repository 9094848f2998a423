"""The commands that write hosts, invitations and the agent CA, and what a restore does to them."""

import pytest
from msgspec.structs import replace
from support.catalog import SECOND, Log, node, service, token, uid
from support.host_records import adopt, digest, enroll, host, invite, tokens_for

from lictor.cli.commands.snapshot.contents import json_lines
from lictor.registry.model.commands.acl import DeleteToken, SetToken
from lictor.registry.model.commands.catalog import RegisterEntity
from lictor.registry.model.commands.cluster import BeginRestore, CompleteRestore, StageRestore
from lictor.registry.model.commands.hosts import (
    ConfirmHostKey,
    DeleteInvitations,
    RemoveHost,
    ReplaceHostKey,
    SetHostStatuses,
    SetHostTrust,
)
from lictor.registry.model.commands.kv import DeleteKey, SetKey
from lictor.registry.model.format_version import NeedsUpgrade, for_version
from lictor.registry.model.hosts import HostStatus
from lictor.registry.model.questions.cluster import ListHosts
from lictor.registry.server.quota import growth_of
from lictor.registry.state.commands.hosts.lookup import host_with_key, trust_of
from lictor.registry.state.store import State


@pytest.fixture
def log():
    made = Log()
    made.commit(adopt(host("s0", server=True)))
    return made


def names(log):
    return [each.name for each in log.value(ListHosts("dc1"))]


def accessors(label, count=2):
    return {each.accessor for each in tokens_for(label)[:count]}


def restore(log, frames):
    parts = StageRestore("r", 0, b"".join(frames))
    log.commit(BeginRestore("r"), parts, CompleteRestore("r", 1))
    assert list(State.restored(log.frames()).snapshot().frames()) == log.frames()


def test_an_invitation_for_one_host_works_once_and_again_for_the_same_key(log):
    assert log.commit(invite(), enroll("a")) is True
    assert log.commit(invite(), replace(enroll("a"), tokens=tokens_for("retry"))) is False
    assert log.do(enroll("b")).code == "invitation-used"
    log.commit(RemoveHost("dc1", "a"))
    assert log.do(enroll("a")).code == "invitation-used"
    assert not log.state.tokens.rows


def test_only_a_server_gets_a_replication_token(log):
    log.commit(invite(), enroll("a"), invite("other", server=True), enroll("b", "other"))
    assert set(log.state.tokens.rows) == accessors("a") | accessors("b", 3)


@pytest.mark.parametrize(
    ("invited", "command", "code"),
    [
        ({}, enroll("a", "wrong"), "invitation-unknown"),
        ({}, enroll("s0", "wrong", key="k"), "invitation-unknown"),
        ({}, replace(enroll("a"), secret_hash=digest("secret")[:16]), "invitation-unknown"),
        ({"expires_at": 10}, enroll("a"), "invitation-expired"),
        ({}, enroll("a", server=True), "invitation-mismatch"),
        ({}, enroll("a", datacenter="dc2"), "invitation-mismatch"),
        ({"name": "a"}, enroll("ab"), "invitation-mismatch"),
        ({"name_prefix": "web-"}, enroll("webs"), "invitation-mismatch"),
        *(({}, enroll(name), "invitation-mismatch") for name in ("S0", "a.b", "a\n", "a" * 64, "")),
        ({}, enroll("s0", key="k"), "host-name-taken"),
        ({}, enroll("a", name_in_use=True), "host-name-taken"),
        ({}, enroll("a", key="s0"), "refused"),
    ],
)
def test_a_refused_enrollment_changes_nothing(log, invited, command, code):
    log.commit(invite(**invited))
    log.time = 10 * SECOND
    assert log.do(command).code == code
    assert not log.touched


def test_a_group_is_bounded_by_the_hosts_that_it_has_now(log):
    log.commit(invite(name_prefix="w", max_hosts=2), enroll("w1"), enroll("w2"))
    assert log.do(enroll("w3")).code == "invitation-used"
    log.commit(RemoveHost("dc1", "W1"), enroll("w3"))
    assert names(log) == ["s0", "w2", "w3"]
    assert not log.state.removed_keys.rows


def test_a_removed_key_is_never_recorded_again(log):
    log.commit(RemoveHost("dc1", "s0"), invite(name_prefix="w"), enroll("w1"))
    assert log.commit(adopt(host("s0"), host("other", key_id="s0"))) == ["s0", "other"]
    assert log.do(enroll("w2", key="s0")).code == "host-removed"
    assert log.do(ReplaceHostKey("dc1", "w1", "w1", "s0")).code == "host-removed"


def test_a_shared_token_goes_with_its_last_host(log):
    shared = {"replication": uid(1000)}
    log.commit(SetToken(token(1000, secret_id=uid(1001))))
    log.commit(adopt(host("a", tokens=shared), host("b", tokens=shared)), RemoveHost("dc1", "a"))
    assert log.state.tokens.rows
    log.commit(RemoveHost("dc1", "b"))
    assert not log.state.tokens.rows


def test_a_removal_spares_a_namesake(log):
    log.commit(adopt(host("a"), host("a", datacenter="dc2", key_id="far")))
    log.commit(RegisterEntity(node("a")), SetHostStatuses("dc1", (HostStatus(name="a"),)))
    log.commit(RemoveHost("dc2", "a"), RemoveHost("dc1", "a", "an earlier key"))
    assert set(log.state.nodes.rows) == set(log.state.host_statuses.rows) == {"a"}
    log.commit(RemoveHost("dc1", "a"), SetHostStatuses("dc1", (HostStatus(name="a"),)))
    assert log.state.nodes.rows == log.state.host_statuses.rows == {}


def test_the_old_key_and_tokens_last_until_the_new_ones_are_confirmed(log):
    log.commit(invite(), enroll("a"), DeleteToken(tokens_for("a")[1].accessor))
    for key in ("lost", "new", "new"):
        log.commit(ReplaceHostKey("dc1", "a", "a", key, tokens_for(key)))
        assert set(log.state.tokens.rows) == accessors("a", 1) | accessors(key, 1)
    assert log.commit(ConfirmHostKey("dc1", "a", "a")) is False
    assert host_with_key(log.state, "a")
    log.commit(ConfirmHostKey("dc1", "a", "new"))
    assert set(log.state.tokens.rows) == accessors("new", 1)
    assert [key for key in ("a", "lost", "new") if host_with_key(log.state, key)] == ["new"]


def test_the_trust_is_written_only_if_it_is_unchanged(log):
    before = trust_of(log.state)
    log.commit(RemoveHost("dc1", "s0"))
    assert log.commit(SetHostTrust(before, before.modify_index, None, 1)) is False
    assert log.state.removed_keys.rows
    assert log.commit(SetHostTrust(before, trust_of(log.state).modify_index, None, 1))
    assert not log.state.removed_keys.rows


def test_the_quota_counts_only_new_hosts_and_older_servers_get_nothing(log):
    log.commit(invite(name_prefix="w"), enroll("w1"))
    assert growth_of(log.state, enroll("w2"))
    for command in (
        enroll("w1"),
        adopt(),
        ReplaceHostKey("dc1", "w1", "w1", "new", tokens_for("new")),
        SetHostStatuses("dc1", (HostStatus(name="w1"),)),
        SetHostTrust(trust_of(log.state), 1),
        RemoveHost("dc1", "w1"),
    ):
        assert not growth_of(log.state, command)
        with pytest.raises(NeedsUpgrade):
            for_version(command, 9)


def test_a_decoded_snapshot_and_a_printed_command_have_no_key(log):
    log.commit(invite())
    shown = b"".join(json_lines({}, log.state)).decode() + repr(adopt())
    assert "key of root" not in shown
    assert digest("secret") not in shown
    assert tokens_for("a")[0].secret not in repr(enroll("a"))


def test_a_restore_keeps_the_hosts_their_tokens_and_the_invitations(log):
    log.commit(group := invite(name_prefix="w"), enroll("w1"), SetKey("saved", b""))
    frames = log.frames()
    log.commit(RemoveHost("dc1", "w1"), DeleteInvitations((group.invitation.id,)))
    log.commit(invite("other", server=True), enroll("s1", "other"), DeleteKey("saved"))
    restore(log, frames)
    assert (names(log), set(log.state.kv.rows)) == (["s0", "s1"], {"saved"})
    assert set(log.state.tokens.rows) == accessors("s1", 3)
    [link] = log.state.tokens.rows[tokens_for("s1")[2].accessor].policies
    assert link.id in log.state.policies.rows
    assert log.do(enroll("w1")).code == "invitation-unknown"


def test_a_snapshot_from_before_the_adoption_brings_back_no_token_of_a_removed_host():
    log = Log()
    log.commit(SetToken(token(1000, secret_id=uid(1001))))
    frames = log.frames()
    log.commit(adopt(host("a", tokens={"agent": uid(1000)}), host("b")), RemoveHost("dc1", "a"))
    restore(log, frames)
    assert (names(log), log.state.tokens.rows) == (["b"], {})


def rebuilt_from(log):
    rebuilt = Log()
    restore(rebuilt, log.frames())
    rebuilt.commit(RegisterEntity(node("s0"), service("consul")))
    assert (trust_of(rebuilt.state), names(rebuilt)) == (None, names(log))
    return rebuilt


@pytest.mark.parametrize("root", ["root", "new"])
def test_the_adoption_of_rebuilt_servers_revives_the_restored_hosts(log, root):
    log.commit(invite(), enroll("a"))
    rebuilt = rebuilt_from(log)
    assert rebuilt.commit(adopt(host("s0", server=True, key_id="rebuilt"), root=root)) == []
    assert set(rebuilt.state.hosts.entries("key-id")) == {"a", "rebuilt"}
    assert {each.key_id for each in trust_of(rebuilt.state).roots} == {"root", root}


@pytest.mark.parametrize("given_up", ["server", "root"])
def test_an_old_folder_revives_no_removed_server_and_no_retired_root(log, given_up):
    old, new = trust_of(log.state), adopt(root="new")
    rotated = replace(old, roots=new.trust.roots, signing_key_id="new")
    rotation = SetHostTrust(rotated, old.modify_index, new.secrets)
    log.commit(RemoveHost("dc1", "s0") if given_up == "server" else rotation)
    rebuilt = rebuilt_from(log)
    assert rebuilt.do(adopt(host("s0", server=True))).code == "conflict"
    assert trust_of(rebuilt.state) is None
