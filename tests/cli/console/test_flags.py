import pytest
from support.mentions import Mentions

from lictor.cli.console.flags import (
    BOOL,
    DURATION,
    INT,
    PAIR,
    TEXT,
    UINT,
    Flag,
    parse,
)
from lictor.process.errors import BadFlag

FLAGS = [
    Flag("-name", TEXT, "A name."),
    Flag("-cas", BOOL, "A boolean."),
    Flag("-shell", BOOL, "A boolean.", default=True),
    Flag("-stale", BOOL, "A boolean."),
    Flag("-n", INT, "A number.", default=1),
    Flag("-flags", UINT, "A number."),
    Flag("-wait", DURATION, "A duration."),
    Flag("-tag", TEXT, "Tags.", multiple=True),
    Flag("-meta", PAIR, "Pairs.", multiple=True),
    Flag("-import", TEXT, "A keyword of Python."),
]


@pytest.mark.parametrize(
    ("line", "expected", "rest"),
    [
        ("", {"name": None, "cas": False, "shell": True, "n": 1, "tag": ()}, ""),
        ("-name web", {"name": "web"}, ""),
        ("--name=web", {"name": "web"}, ""),
        ("-name= x", {"name": ""}, "x"),
        ("-name=a=b", {"name": "a=b"}, ""),
        ("-cas x -other y", {"cas": True, "name": None}, "x -other y"),
        ("-cas=false", {"cas": False}, ""),
        ("-cas=T -shell=0", {"cas": True, "shell": False}, ""),
        ("-tag a -tag b", {"tag": ("a", "b")}, ""),
        ("-meta a=b=c -meta d=", {"meta": (("a", "b=c"), ("d", ""))}, ""),
        ("-n 0x10", {"n": 16}, ""),
        ("-n -0b11", {"n": -3}, ""),
        ("-n=017", {"n": 15}, ""),
        ("-n=1_000", {"n": 1000}, ""),
        ("-flags 18446744073709551615", {"flags": 2**64 - 1}, ""),
        ("-wait 1h2m3.5s", {"wait": 3723.5}, ""),
        ("-wait 100ms", {"wait": 0.1}, ""),
        ("-wait -1s", {"wait": -1.0}, ""),
        ("-wait 0", {"wait": 0.0}, ""),
        ("-- -name x", {"name": None}, "-name x"),
        ("- -1", {"name": None}, "- -1"),
        ("-import x", {"import_": "x"}, ""),
    ],
)
def test_flags_are_read_until_the_first_word(line, expected, rest):
    values, words = parse(FLAGS, line.split())
    assert {name: values[name] for name in expected} == expected
    assert words == tuple(rest.split())


@pytest.mark.parametrize(
    ("line", "complaint"),
    [
        ("-bogus", "no flag -bogus"),
        ("-name", "-name ... value"),
        ("---name", '"---name"'),
        ("-=x", '"-" ... not a flag'),
        ("-n x", '-n ... "x" ... number'),
        ("-n 1_", '-n ... "1_" ... number'),
        ("-n 08", '-n ... "08" ... number'),
        ("-flags -1", '-flags ... "-1" ... from 0'),
        (
            "-flags 18446744073709551616",
            "-flags ... 0 to 18446744073709551615",
        ),
        ("-wait 5", '-wait ... "5" ... duration'),
        ("-wait s", '-wait ... "s" ... duration'),
        ("-wait 5x", '-wait ... "5x" ... duration'),
        ("-cas=maybe", "-cas ... maybe ... true"),
        (
            "-stale=2",
            "-stale ... 2 ... true",
        ),
        ("-name a -name b", "-name ... repeated"),
        ("-cas -cas=false", "-cas ... repeated"),
        ("x --name=y", "--name ... follows an argument"),
        ("-meta a", "-meta ... KEY=VALUE"),
    ],
)
def test_a_flag_error_names_the_flag_and_the_cause(line, complaint):
    with pytest.raises(BadFlag) as caught:
        parse(FLAGS, line.split())
    assert caught.value.message == Mentions(complaint)


def test_the_help_lists_flags_by_name(lictor):
    assert lictor("kv", "delete", "-h").stdout == Mentions(
        "  -cas\n ... -modify-index=<uint>\n ...   -recurse\n"
    )
