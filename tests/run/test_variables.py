"""Keys become variables, or are refused by name."""

import os
import subprocess

import pytest

from lictor.client.core.records import Entry
from lictor.client.errors import InvalidSettings
from lictor.run.variables import MAX_VARIABLE_BYTES, folder, variables_from

SECRET = b"hunter2"


def variables(keys, prefixes=("web/",), allowed=(), index=1):
    entries = [Entry(key, value, modify_index=index) for key, value in keys.items()]
    listed = {each: [it for it in entries if it.key.startswith(each)] for each in prefixes}
    return variables_from(listed, allowed)


@pytest.mark.parametrize(
    ("key", "name"),
    [
        ("pool-size", "POOL_SIZE"),
        ("db/host", "DB_HOST"),
        ("log.level", "LOG_LEVEL"),
        ("_a1", "_A1"),
    ],
)
def test_a_key_names_its_variable(key, name):
    assert variables({f"web/{key}": b"1"}).values == {name: "1"}


@pytest.mark.parametrize("value", [b"", b" a\nb=c\n", b"$HOME", b"\xff\xfe", "é".encode()])
def test_a_value_is_passed_byte_for_byte(value):
    assert os.fsencode(variables({"web/a": value}).values["A"]) == value


def test_folders_and_hidden_keys_are_no_variables_and_no_change():
    others = dict.fromkeys(["web/", "web/db/", "web/.lock", "web/job/.lock"], b"\0")
    assert variables({"web/a": b"1", **others}) == variables({"web/a": b"1"})


def test_a_later_prefix_overrides_even_inside_an_earlier_one():
    keys = {"web/a": b"1", "web/b": b"1", "web/prod/a": b"2"}
    assert variables(keys, ["web/", "web/prod/"]).values == {"A": "2", "B": "1"}
    assert variables(keys, ["web/prod/", "web/"]).values == {"A": "1", "B": "1"}


@pytest.mark.parametrize(
    "keys",
    [
        {"web/db-host": SECRET, "web/db/host": SECRET},
        {"web/a": SECRET, "web/A": SECRET},
        {"web/a": SECRET + b"\0"},
        {"web/a": SECRET * MAX_VARIABLE_BYTES},
        *({f"web/{name}": SECRET} for name in ("1st", "a=b", "a b", "a\n", "\u017fhell", "f%%")),
    ],
)
def test_an_error_names_the_keys_and_no_value(keys):
    with pytest.raises(InvalidSettings) as raised:
        variables(keys, allowed=["*"])
    assert all(repr(key) in str(raised.value) for key in keys)
    assert SECRET.decode() not in str(raised.value)


def test_the_largest_variables_can_be_passed_to_a_program():
    largest = b"x" * (MAX_VARIABLE_BYTES - len("A=\0"))
    keys = {f"web/{name}": largest for name in "abcdefg"}
    subprocess.run(["/bin/true"], env=variables(keys).values, check=True, timeout=60)
    for more in ({"web/a": largest + b"x"}, {"web/h": largest}):
        with pytest.raises(InvalidSettings):
            variables(keys | more)


@pytest.mark.parametrize(
    "key",
    [
        *("path", "ld/preload", "Ld.Audit", "bash-env", "env", "home", "pythonpath", "perl5opt"),
        *("node-options", "_java-options", "rubyopt", "dotnet-startup-hooks", "gunicorn-cmd-args"),
        *(
            "https-proxy",
            "ssl-cert-file",
            "requests-ca-bundle",
            "lictor/http-addr",
            "consul-cacert",
        ),
    ],
)
def test_a_protected_variable_needs_permission(key):
    keys = {f"web/{key}": b"1"}
    with pytest.raises(InvalidSettings, match="-env-allow"):
        variables(keys, allowed=["OTHER"])
    (name,) = variables(keys, allowed=["*"]).values
    assert variables(keys, allowed=[name]).values == {name: "1"}


def test_ordinary_settings_need_no_permission():
    names = ("node-env", "ldap-url", "upload-path", "trust-proxy", "port", "tz", "pythonunbuffered")
    assert len(variables({f"web/{name}": b"1" for name in names}).values) == len(names)


def test_the_revision_follows_writes_and_reveals_no_value():
    first = variables({"web/a": SECRET})
    assert first.revision == variables({"web/a": b"other"}).revision
    assert first.revision != variables({"web/a": SECRET}, index=2).revision
    assert first.revision != variables({}).revision
    assert SECRET.decode() not in repr(first)


def test_a_prefix_is_a_whole_folder():
    assert {folder(each) for each in ("a/web", "/a/web", "a/web/")} == {"a/web/"}
    for prefix in ("", "/", "a//b", "a/../b"):
        with pytest.raises(ValueError, match="key"):
            folder(prefix)
