"""A file means all that it says. The cases are generated from the types of the files."""

import json
from itertools import product
from types import UnionType
from typing import Any, Union, get_args, get_origin

import msgspec
import pytest
from support.entry_shapes import BODIES, REFINED, derived

from lictor.cli.api.apply.acl_items import TYPES
from lictor.cli.console.documents import as_entry, parse_either, parse_entries
from lictor.registry.config import InvalidConfig, sources
from lictor.registry.config.schema import ListOf, MapOf, Shape
from lictor.registry.config_entries.shapes import SHAPES

KINDS = BODIES | TYPES


def test_the_shapes_of_entries_are_those_of_their_types():
    assert derived() == SHAPES, "run: PYTHONPATH=tests python -m support.entry_shapes"


def places(hint, path=()):
    """Each path below ``hint`` with its form: ``list`` of objects, ``object`` or ``value``."""
    options = get_args(hint) if get_origin(hint) in {Union, UnionType} else (hint,)
    for each in options:
        if get_origin(each) is tuple:
            inside = list(places(get_args(each)[0], path))
            yield path, "list" if (path, "object") in inside else "value"
            yield from (place for place in inside if place[0] != path)
        elif get_origin(each) is dict:
            yield path, "object"
            yield from places(get_args(each)[1], (*path, "label"))
        elif isinstance(each, type) and issubclass(each, msgspec.Struct):
            yield path, "object"
            for field in msgspec.structs.fields(each):
                refined = REFINED.get(each, {}).get(field.name, field.type)
                yield from places(refined, (*path, field.encode_name))
        elif each is not type(None):
            yield path, "value"
            if each is Any:
                yield path, "object"


def paths(kind, *forms):
    return [path for path, form in places(KINDS[kind]) if path and form in forms]


def within(path, text):
    return "".join(f"{key} {{ " for key in path[:-1]) + text + " }" * (len(path) - 1)


def read(kind, path, text):
    return as_entry(parse_either(f'Kind = "{kind}"\n{within(path, text)}'), TYPES)


def at(document, path):
    for key in path:
        document = (document[0] if isinstance(document, list) else document)[key]
    return document


def read_at_start(kind, path, text):
    file = f'config_entries {{ bootstrap {{ Kind = "{kind}"\n{within(path, text)} }} }}'
    settings = sources.parse(file, source="a", kind="hcl", warn=pytest.fail)
    return settings["config_entries"]["bootstrap"][0]


@pytest.mark.parametrize("kind", KINDS)
def test_blocks_and_a_bracketed_list_give_the_same_result(kind):
    for path, count in product(paths(kind, "list"), (1, 2, 3)):
        bodies = [f'{{ x = "{n}" }}' for n in range(count)]
        blocks = " ".join(f"{path[-1]} {body}" for body in bodies)
        found = read(kind, path, blocks)
        assert at(found, path) == [{"x": str(n)} for n in range(count)], path
        assert found == read(kind, path, f"{path[-1]} = [{', '.join(bodies)}]")
        if kind in BODIES:
            assert found == read_at_start(kind, path, blocks)


@pytest.mark.parametrize("kind", KINDS)
def test_a_key_that_is_set_twice_is_refused_with_its_line(kind):
    repeats = {
        "value": ["{0} = 1\n{0} = 2", "{0} = [1]\n{0} = [2]"],
        "object": ["{0} {{ x = 1 }}\n{0} {{ x = 2 }}", '{0} "x" {{ a = 1 }}\n{0} "x" {{ b = 1 }}'],
        "list": ["{0} {{ x = 1 }}\n{0} = [{{ x = 2 }}]", "{0} = [{{ x = 1 }}]\n{0} {{ x = 2 }}"],
    }
    for form, texts in repeats.items():
        for path in paths(kind, form):
            respelled = [] if path[-1] == "label" else ["{0} {{ x = 1 }}\n{1} {{ x = 2 }}"]
            for text in texts + respelled:
                with pytest.raises(ValueError, match=r"line 3, .* twice"):
                    read(kind, path, text.format(path[-1], "_".join(path[-1]).swapcase()))


@pytest.mark.parametrize("kind", BODIES)
def test_blocks_with_different_keys_combine(kind):
    for path in paths(kind, "object"):
        text = f"{path[-1]} {{ x = 1 }} {path[-1]} {{ y = 2 }}"
        assert at(read(kind, path, text), path) == {"x": 1, "y": 2}, path


def test_the_keys_of_a_map_keep_their_case():
    found = read("service-defaults", ("Meta",), 'Meta { a_b = "1" } Meta { AB = "2" }')
    assert found["Meta"] == {"a_b": "1", "AB": "2"}


@pytest.mark.parametrize(
    "text",
    [
        'Entries = [{ Kind = "mesh" }]\nEntries { Kind = "mesh" Name = "mesh" }',
        'Kind = "mesh"\nTLS { Incoming { TLSMinVersion = "TLSv1_3" } Outgoing = } }',
        'Kind = "mesh"\nTLS =',
    ],
)
def test_text_that_would_be_dropped_is_refused(text):
    with pytest.raises(ValueError, match="line 2"):
        parse_entries(text)


def settings(kind, path=()):
    if isinstance(kind, Shape):
        for name, inner in kind.fields.items():
            yield (*path, name), inner
            yield from settings(inner, (*path, name))
    elif isinstance(kind, ListOf | MapOf):
        yield from settings(kind.shape, (*path, "label") if isinstance(kind, MapOf) else path)


def agent_file(path, text):
    file = within(path, text)
    return sources.parse(file, source="a", kind="hcl", warn=lambda _: None, refuses_repeats=True)


def test_the_lists_of_an_agents_file_take_blocks_and_new_input_has_no_repeats():
    samples = {"string": ("a", "b"), "bool": (False, True), "strings": (["a"], ["b"])}
    for path, kind in settings(sources.FILE):
        key = path[-1]
        if isinstance(kind, ListOf) or kind == "objects":
            found = agent_file(path, f"{key} {{}} {key} {{}}")
            assert found == agent_file(path, f"{key} = [{{}}, {{}}]") != agent_file(path, "")
            text = f"{key} {{}}\n{key} = []"
        elif isinstance(kind, Shape | MapOf) or kind in {"map", "any"}:
            text = f"{key} {{}}\n{key} {{}}"
        elif kind in samples:
            text = "\n".join(f"{key} = {json.dumps(each)}" for each in samples[kind])
        else:
            continue
        if path[0] != "snapshot_agent":  # its blocks combine
            with pytest.raises(InvalidConfig, match=r"line 2, .* twice"):
                agent_file(path, text)


@pytest.mark.parametrize("second", ["HTTP", "http"])
def test_a_second_match_does_not_narrow_a_deny(second):
    text = f"""Kind = "service-intentions"
    Sources {{ Permissions {{ Action = "deny"
      HTTP {{ PathPrefix = "/admin" }}
      {second} {{ Methods = ["DELETE"] }} }} }}"""
    with pytest.raises(ValueError, match=r"line [34]"):
        parse_entries(text)
