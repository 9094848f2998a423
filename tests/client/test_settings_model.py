"""Keys become the fields of a dataclass, a Struct or a pydantic model alike."""

import json
from dataclasses import dataclass, field, make_dataclass
from datetime import timedelta
from enum import IntEnum
from pathlib import Path
from typing import Annotated, Literal

import msgspec
import pydantic
import pytest
from pydantic import AliasChoices, AliasPath, BeforeValidator, Field
from pydantic_settings import BaseSettings, NoDecode

from lictor.client import InvalidSettings
from lictor.client.core import settings_model
from lictor.client.core.settings_model import build


def base_settings(kind, **config):
    return type("Model", (BaseSettings,), {"__annotations__": {"x": kind}, "model_config": config})


MAKERS = {
    "pydantic settings": lambda kind: base_settings(kind, extra="ignore"),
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
        (int, {"x": b"10", "owner": b"a", "owner/mail": b"b", "owner/mail/work": b"c"}, 10),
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


class Database(pydantic.BaseModel):
    host: str = ""
    max_size: int = 0


Level = IntEnum("Level", ["LOW", "HIGH"])
Pool = make_dataclass("Pool", [("size", int)])
NESTED = {"env_nested_delimiter": "__"}


@pytest.mark.parametrize(
    ("kind", "config", "variables"),
    [
        (int, {}, {"X": "1"}),
        (int, {"env_prefix": "shop_"}, {"SHOP_X": "1"}),
        (int, {"case_sensitive": True, "extra": "ignore"}, {"x": "1", "X": "2"}),
        (Annotated[int, Field(default=5)], {"env_ignore_empty": True}, {"X": ""}),
        (str | None, {"env_parse_none_str": "nil"}, {"X": "nil"}),
        (Level, {"env_parse_enums": True}, {"X": "HIGH"}),
        (bool, {"strict": True}, {"X": "true"}),
        (Annotated[int, Field(alias="PoolSize")], {}, {"POOLSIZE": "1"}),
        (Annotated[int, Field(validation_alias=AliasChoices("aa", "bb"))], {}, {"BB": "1"}),
        (
            Annotated[int, Field(default=0, validation_alias=AliasPath("aa", 1))],
            {},
            {"AA": "[1,2]"},
        ),
        (list[str] | str, {}, {"X": '["a"]'}),
        (list[str] | str, {}, {"X": "a"}),
        (Annotated[list[str], BeforeValidator(sorted)], {}, {"X": '["b", "a"]'}),
        (Annotated[list[int], NoDecode, BeforeValidator(str.split)], {}, {"X": "1"}),
        (pydantic.Json[list[int]], {}, {"X": "[1]"}),
        (pydantic.SecretStr, {}, {"X": "123"}),
        (pydantic.PostgresDsn, {}, {"X": "postgres://db/shop"}),
        (Database, {}, {"X": '{"HOST": "a"}'}),
        (Database | None, NESTED, {"X__HOST": "a", "X__MAX_SIZE": "1"}),
        (Database, NESTED, {"X__HOST": "b", "X": '{"host": "a", "max_size": 1}'}),
        (Database, {"env_nested_delimiter": "_", "env_nested_max_split": 1}, {"X_MAX_SIZE": "1"}),
        (Pool, NESTED, {"X__SIZE": "1"}),
        (dict[str, Database], NESTED, {"X__a__HOST": "a"}),
    ],
)
def test_keys_mean_what_variables_mean_to_pydantic_settings(monkeypatch, kind, config, variables):
    model = base_settings(kind, **config)
    built = build(model, "", {name: value.encode() for name, value in variables.items()})
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    assert built.x == model().x


def test_keys_override_the_environment_which_fills_the_rest(monkeypatch):
    monkeypatch.setenv("X", '{"host": "a", "max_size": 1}')
    built = build(base_settings(Database), "", {"x/HOST": b"b"})
    assert built.x == Database(host="b", max_size=1)


def test_an_error_names_the_key_as_it_is_spelled():
    with pytest.raises(InvalidSettings) as caught:
        build(base_settings(Database, **NESTED), "app/", {"X__MAX_SIZE": b"many"})
    assert caught.value.key == "app/X__MAX_SIZE"


def test_the_exact_spelling_of_a_field_wins():
    assert build(base_settings(int), "", {"X": b"1", "x": b"2"}).x == 2


def test_a_key_cannot_make_the_model_read_a_file(tmp_path):
    (tmp_path / "x").write_text("secret")
    with pytest.raises(InvalidSettings):
        build(base_settings(str), "", {"_secrets_dir": bytes(tmp_path)})


def test_a_validator_may_decode_the_text_itself():
    model = base_settings(Annotated[list[int], BeforeValidator(lambda text: json.loads(text))])
    assert build(model, "", {"x": b"[1]"}).x == [1]


def test_a_strict_boolean_is_read():
    assert build(MAKERS["pydantic"](pydantic.StrictBool), "", {"x": b"on"}).x is True


@pytest.mark.parametrize(
    ("kind", "value"), [(bool, b"on"), (timedelta, b"1m"), (list[int], b"[1]"), (int, b"1\n")]
)
def test_many_keys_take_no_more_passes_than_one(model, monkeypatch, kind, value):
    passes, tree = [], settings_model._tree
    monkeypatch.setattr(settings_model, "_tree", lambda *given: passes.append(1) or tree(*given))
    assert len(build(model(dict[str, kind]), "", {f"x/{n}": value for n in range(50)}).x) == 50
    assert len(passes) <= 2


def test_settings_that_would_ignore_the_keys_are_refused():
    class FromEnvironment(BaseSettings):
        size: int = 1

        @classmethod
        def settings_customise_sources(cls, settings_cls, env_settings, **_):
            return (env_settings,)

    class Wrapping(FromEnvironment):
        @classmethod
        def settings_customise_sources(cls, settings_cls, init_settings, **_):
            return (lambda: dict(init_settings()),)

    with pytest.raises(InvalidSettings, match="init_settings"):
        build(FromEnvironment, "", {"size": b"2"})
    assert build(FromEnvironment, "", {}).size == 1
    assert build(Wrapping, "", {"size": b"2"}).size == 2
