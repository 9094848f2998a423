"""Every name that a release has offered still exists."""

from importlib import import_module

import pytest

from released import is_internal, missing, names, recorded

PYTHON = recorded("python")


@pytest.mark.parametrize("module", sorted({subject.split(":")[0] for subject in PYTHON}))
def test_released_python_names_and_their_parameters_exist(module):
    released = {key: value for key, value in PYTHON.items() if key.startswith(f"{module}:")}
    top_level = {key.split(":")[1].split(".")[0] for key in released}
    imported = import_module(module)
    assert missing(released, names.described(imported, top_level)) == []
    if hasattr(imported, "__all__"):
        assert top_level <= set(names.offered_names(imported))


def test_the_internal_packages_offer_no_new_name():
    """An ``__all__``, or a module's name in the manual, offers names. Classes may gain members."""
    new = (it for it in names.python() if is_internal(it) and it not in PYTHON)
    assert [it for it in new if "." not in it.partition(":")[2]] == []


@pytest.mark.parametrize("kind", [kind for kind in names.KINDS if kind != "python"])
def test_released_names_exist(kind):
    assert recorded(kind)
    assert missing(recorded(kind), names.KINDS[kind]()) == []


def test_a_removal_is_reported_and_an_addition_is_not():
    released = {"kv get": {"-keys", "-recurse"}, "kv put": set()}
    current = {"kv get": ["-keys", "-new"], "kv new": []}
    assert missing(released, current) == ["kv get: -recurse", "kv put"]
