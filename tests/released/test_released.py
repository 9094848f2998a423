"""Every name in the last release's manual still exists, unless ``breaks.toml`` lists it."""

import pytest

from released import announced, missing, names, recorded


@pytest.mark.parametrize("kind", names.KINDS)
def test_released_names_exist(kind):
    assert recorded(kind)
    assert missing(recorded(kind), names.KINDS[kind]()) == announced(kind)


def test_a_removal_is_reported_and_an_addition_is_not():
    released = {"kv get": {"-keys", "-recurse"}, "kv put": set()}
    current = {"kv get": ["-keys", "-new"], "kv new": []}
    assert missing(released, current) == ["kv get: -recurse", "kv put"]
