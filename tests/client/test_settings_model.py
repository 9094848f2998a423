"""Keys become the fields of a dataclass, a Struct or a pydantic model alike."""

from dataclasses import dataclass, field, make_dataclass
from datetime import timedelta
from pathlib import Path
from typing import Literal

import msgspec
import pydantic
import pytest

from lictor.client import InvalidSettings
from lictor.client.core.settings_model import build

MAKERS = {
    "dataclass": lambda kind: make_dataclass("Model", [("x", kind)]),
    "struct": lambda kind: msgspec.defstruct("Model", [("x", kind)]),
    "pydantic": lambda kind: pydantic.create_model("Model", x=(kind, ...)),
    "pydantic dataclass": lambda kind: pydantic.dataclasses.dataclass(
        type("Model", (), {"__annotations__": {"x": kind}})
    ),
}


@pytest.fixture(params=MAKERS)
def model(request):
    return MAKERS[request.param]


@pytest.mark.parametrize(
    ("kind", "values", "expected"),
    [
        (int, {"x": b"10", "unknown": b"\xff", "": b"", "x/": b""}, 10),
        (int, {"x": b"\xef\xbb\xbf10\r\n"}, 10),
        (float | None, {"x": b"1.5"}, 1.5),
        (bool, {"x": b"False"}, False),
        (str, {"x": b" 010\n"}, " 010\n"),
        (str, {"x": b'["a"]'}, '["a"]'),
        (str | None, {"x": b"null"}, "null"),
        (str, {"x": b""}, ""),
        (bytes, {"x": b"aGk="}, b"aGk="),
        (bytes, {"x": b"\xff"}, b"\xff"),
        (int | None, {"x": b"null"}, None),
        (Literal[1, 2], {"x": b"2"}, 2),
        (bool, {"x": b"off"}, False),
        (timedelta, {"x": b"1m0.5s"}, timedelta(seconds=60.5)),
        (timedelta, {"x": b"30"}, timedelta(seconds=30)),
        (Path, {"x": b"/a"}, Path("/a")),
        (timedelta, {"x": b"PT2S"}, timedelta(seconds=2)),
        (list[int], {"x": b"[1, 2]"}, [1, 2]),
        (dict[str, int], {"x/a.b": b"1", "x/c": b"2\n"}, {"a.b": 1, "c": 2}),
        (dict[str, list[str]], {"x/a": b'["1"]', "x/b": b"[]"}, {"a": ["1"], "b": []}),
    ],
)
def test_a_value_is_read_as_the_type_of_its_field(model, kind, values, expected):
    assert build(model(kind), "app/", values).x == expected


@pytest.mark.parametrize(
    ("kind", "values", "key"),
    [
        (int, {"x": b"hunter2"}, "app/x"),
        (int, {"x": b""}, "app/x"),
        (int, {"x": b"yes"}, "app/x"),
        (int, {"x": b"true"}, "app/x"),
        (int, {"x": b"30s"}, "app/x"),
        (int, {}, "app/x"),
        (int, {"x": b"1", "x/y": b"2"}, "app/x"),
        (int, {"x/y": b"2"}, "app/x"),
        (int | bool, {"x": b"hunter2"}, "app/x"),
        (str, {"x": b"\xff"}, "app/x"),
        (list[int], {"x": b'[1, "hunter2"]'}, "app/x"),
        (list[int], {"x": b"[" * 100_000}, "app/x"),
        (dict[str, int], {"x/a": b"1", "x/b": b"hunter2"}, "app/x/b"),
    ],
)
def test_a_bad_value_is_reported_by_its_key_and_not_quoted(model, kind, values, key):
    with pytest.raises(InvalidSettings) as caught:
        build(model(kind), "app/", values)
    assert caught.value.key == key
    assert "hunter2" not in str(caught.value)


def test_a_folder_is_a_nested_model(model):
    nested = model(model(int))
    assert build(nested, "", {"x/x": b"1"}).x.x == build(nested, "", {"x": b'{"x": 1}'}).x.x == 1
    with pytest.raises(InvalidSettings) as caught:
        build(nested, "", {"x/y": b"1"})
    assert caught.value.key == "x/x"


def test_a_model_checks_its_fields_together():
    @dataclass
    class Range:
        low: int = 0
        high: int = field(default=5)

        def __post_init__(self):
            assert self.low <= self.high, "low is above high"

    with pytest.raises(InvalidSettings, match="low is above high"):
        build(Range, "app/", {"low": b"9"})


def test_the_constraints_of_a_pydantic_dataclass_hold():
    @pydantic.dataclasses.dataclass
    class Pool:
        size: int = pydantic.Field(1, gt=0)

    with pytest.raises(InvalidSettings):
        build(Pool, "", {"size": b"-1"})
