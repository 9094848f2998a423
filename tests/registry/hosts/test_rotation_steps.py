"""The steps of a rotation, and when each may begin."""

from itertools import pairwise, permutations

import pytest
from msgspec.structs import replace

from lictor.registry.hosts import rotation as steps
from lictor.registry.hosts.rotation import DAY, Change
from lictor.registry.membership.keyring import MAX_KEYS, Keyring
from lictor.registry.model.hosts import AgentRoot, HostSecrets, HostTrust
from lictor.registry.model.rotation import after_removal, gossip_keys, is_keyring_sealed

OLD, NEW = b"o" * 32, b"n" * 32
EXPIRY = 3650 * DAY
OLD_ROOT = AgentRoot(key_id="old", certificate="", expires_at=EXPIRY)
NEW_ROOT = AgentRoot(key_id="new", certificate="", expires_at=2 * EXPIRY)
IDLE = Change(
    HostTrust(generation=1, roots=(OLD_ROOT,), signing_key_id="old"),
    HostSecrets(root_keys={"old": "old key"}),
)
REASONS = {"pending", "down", "older", "unmanaged", "unreachable"}
DUE = EXPIRY - steps.RENEW_BEFORE


def stages(secret, *, start=IDLE, now=0, forced=False):
    """The records before a rotation, in each of its steps, and after it."""
    if secret == "gossip-key":
        found = [start, steps.begin_gossip_key(start, NEW, now=now, forced=forced)]
    else:
        found = [start, steps.begin_agent_ca(start, NEW_ROOT, "new key", now=now, forced=forced)]
    for _ in range(3):
        found.append(steps.advance(found[-1], cross_signed=("link",) * 20))
    assert found[-1].trust.rotation is None
    return found


def passed_over(stage, *, now=0, silence=steps.SILENCE, hosts=5):
    def may_advance(reason):
        waiting = [steps.waiting_for("dc1", reason, ["c0"])]
        return steps.may_advance(stage.trust, waiting, hosts=hosts, now=now, silence=silence)

    return set(filter(may_advance, REASONS))


def test_hosts_in_successive_steps_can_read_each_others_gossip():
    keyrings = [(OLD,)]
    for before, stage in pairwise(stages("gossip-key")):
        assert stage.trust.generation > before.trust.generation
        keyrings.append(gossip_keys(*stage, keyrings[-1], before.trust.generation))
        assert gossip_keys(*stage, keyrings[-1], stage.trust.generation) == keyrings[-1]
        assert all(one[0] in other for one, other in permutations(keyrings[-2:]))
    assert keyrings[-1] == (NEW,)


def test_keyrings_are_sealed_until_every_host_has_dropped_the_old_key():
    sealed = [is_keyring_sealed(each.trust) for each in stages("gossip-key")]
    assert sealed == [False, True, True, True, False]
    assert not any(is_keyring_sealed(each.trust) for each in stages("agent-ca"))


def test_a_server_that_missed_the_rotation_hands_out_no_retired_key():
    done, manual = stages("gossip-key")[-1], b"m" * 32
    assert gossip_keys(*done, [OLD], IDLE.trust.generation) == (NEW,)
    assert gossip_keys(*done, [manual], done.trust.generation) == (manual,)


def test_a_full_keyring_does_not_block_the_rotation():
    full = [bytes([number]) * 32 for number in range(MAX_KEYS)]
    keyring = Keyring(gossip_keys(*stages("gossip-key")[1], full, 1))
    assert keyring.primary == full[0]
    assert NEW in keyring.keys


def test_hosts_in_successive_steps_trust_each_others_root():
    found = stages("agent-ca")
    for pair in pairwise(found):
        for one, other in permutations(pair):
            assert one.trust.signing_key_id in {root.key_id for root in other.trust.roots}
    trust, secrets = found[-1]
    assert (trust.roots, secrets.root_keys) == ((NEW_ROOT,), {"new": "new key"})
    assert len(trust.cross_signed) == steps.MAX_CROSS_SIGNED


def test_the_root_that_an_adoption_prepared_is_taken():
    prepared = replace(NEW_ROOT, key_id="prepared")
    start = Change(
        replace(IDLE.trust, roots=(OLD_ROOT, prepared)), HostSecrets(root_keys={"prepared": "key"})
    )
    assert stages("agent-ca", start=start)[-1].trust.roots == (prepared,)


@pytest.mark.parametrize("secret", ["gossip-key", "agent-ca"])
def test_nothing_is_retired_while_a_host_is_missing_unless_forced(secret):
    for stage in stages(secret)[1:3]:
        assert steps.may_advance(stage.trust, [], hosts=5, now=0, silence=0)
        assert passed_over(stage, now=1000 * DAY) == (
            {"older"} if secret == "gossip-key" else set()
        )
    for stage in stages(secret, forced=True)[1:4]:
        assert passed_over(stage, silence=0) == {"down", "older", "unmanaged"}
        assert passed_over(stage) == REASONS - {"unreachable"}


def test_nothing_holds_back_the_renewal_of_the_root_until_it_expires():
    assert not steps.is_root_due(IDLE.trust, now=DUE - 1)
    assert steps.is_root_due(IDLE.trust, now=DUE)
    _, trust, use, _, done = stages("agent-ca", now=DUE)
    later = DUE + steps.UNATTENDED_WAIT
    assert passed_over(trust, now=later - 1) == passed_over(trust, now=later, silence=0) == set()
    assert passed_over(trust, now=later) == REASONS
    assert passed_over(use, now=later) == {"down", "pending"}
    assert passed_over(use, now=EXPIRY - DAY) == REASONS
    assert not steps.is_root_due(done.trust, now=EXPIRY)
    assert passed_over(stages("gossip-key")[1], now=DUE) == {"down", "older", "pending"}


def test_one_clock_retires_nothing():
    use = stages("agent-ca", now=DUE)[2]
    assert passed_over(use, now=2 * EXPIRY, hosts=1) == set()
    most = [steps.waiting_for("dc1", "pending", ["a", "b", "c"])]
    assert not steps.may_advance(use.trust, most, hosts=5, now=2 * EXPIRY, silence=DAY)


def test_a_removal_repeats_the_rotation_of_a_secret_that_the_host_may_know():
    gossip, ca = (stages(secret)[1].trust for secret in ("gossip-key", "agent-ca"))
    assert after_removal(gossip, server=False).rotation.repeat
    assert after_removal(ca, server=True).rotation.repeat
    assert after_removal(ca, server=False) == ca
    assert after_removal(IDLE.trust, server=True) == IDLE.trust


def test_the_survey_gives_each_missing_host_its_reason():
    confirmed = {"done": True, "left": True, "slow": False, "off": False, "old": False}
    running = {"done": True, "slow": True, "old": False, "guest": True, "old guest": False}
    found = {each.reason: each.names for each in steps.survey("dc1", confirmed, running)}
    assert found == {
        "pending": ("slow",),
        "down": ("off",),
        "older": ("old",),
        "unmanaged": ("guest",),
    }
    (many,) = steps.survey("dc1", dict.fromkeys(map(str, range(500)), False), {})
    assert (many.count, len(many.names)) == (500, steps.MAX_NAMES)
