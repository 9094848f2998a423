"""Any two members share a secret of the server key, wherever its replacement is interrupted."""

from itertools import combinations, count

from hypothesis import given
from hypothesis import strategies as st

from lictor.registry.model.server_key import MAX_SECRETS, ServerKey, next_key

STEPS = st.tuples(st.integers(0, 4), st.sets(st.integers(0, 4)), st.booleans())
"""The leader, the members that it reaches, and whether another server has come and gone."""


def lead(keys, leader, reached, secrets):
    confirmed = [member for member, key in keys.items() if key == keys[leader]]
    planned = next_key(
        keys[leader], tuple(keys), confirmed=confirmed, new_secret=lambda: f"s{next(secrets)}"
    )
    keys.update(dict.fromkeys({leader, *reached}, planned))


@given(st.lists(STEPS, max_size=40))
def test_members_always_share_a_secret_and_end_with_one_that_no_former_member_has(steps):
    keys, secrets, given_away = dict.fromkeys(range(5), ServerKey()), count(), {""}
    for leader, reached, has_visitor in steps:
        if has_visitor:
            key = keys[leader]
            keys[leader] = ServerKey(key.secrets, (*key.holders, 9), key.generation)
        lead(keys, leader, reached, secrets)
        for one, other in combinations(keys.values(), 2):
            assert set(one.secrets) & set(other.secrets)
            assert len(one.secrets) <= MAX_SECRETS
    given_away |= set(keys[0].secrets)
    keys[0] = ServerKey(keys[0].secrets, (*keys[0].holders, 9))
    for _ in range(2):
        lead(keys, 0, set(keys), secrets)
    ((secret,),) = {key.secrets for key in keys.values()}
    assert secret not in given_away
