import json
import re
from pathlib import Path

import pytest

from lictor.cli.commands import version
from lictor.process import terminal
from lictor.process.terminal import echo_error
from lictor.runtime.escaping import escape, escape_block

VALUE = {"Key": "k\n", "Value": "G1sySgr/"}
"""The value is ESC [ 2 J, a newline, and a byte that is no UTF-8."""


def test_control_characters_are_escaped_and_other_text_is_not():
    assert escape("\0\x1b\x7f\x9b\u202e\u2066\udcff\r\n\t") == (
        r"\u0000\u001b\u007f\u009b\u202e\u2066\udcff\r\n\t"
    )
    assert escape("Zürich 東京 a\\b") == "Zürich 東京 a\\b"


def test_json_keeps_its_meaning_on_a_terminal():
    value = {"a\x9b": "\u202e\x7f\x1b"}
    shown = escape_block(json.dumps(value, ensure_ascii=False, indent=1))
    assert shown.isascii()
    assert json.loads(shown) == value


def test_an_error_breaks_lines_only_for_a_list_of_errors(capsys):
    echo_error("2 problems:\n\t* a\nSuccess!\n\t* b")
    assert capsys.readouterr().err == "2 problems:\n\t* a\\nSuccess!\n\t* b\n"


@pytest.mark.parametrize(
    ("at_terminal", "flag", "shown"),
    [
        (False, "--", "\x1b[2J\n\udcff\n"),
        (True, "--", "\\u001b[2J\n\\xff\n"),
        (False, "-recurse", "k\\n:\x1b[2J\n\udcff\n"),
        (True, "-recurse", "k\\n:\\u001b[2J\\n\\xff\n"),
    ],
)
def test_a_value_is_exact_in_a_pipe_only(lictor, agent, monkeypatch, at_terminal, flag, shown):
    monkeypatch.setattr("sys.stdout.isatty", lambda: at_terminal)
    agent.answers["GET /v1/kv/k"] = [[VALUE]]
    assert lictor("kv", "get", flag, "k").stdout == shown


def test_an_internal_error_is_one_line_unless_the_traceback_is_enabled(lictor, monkeypatch):
    monkeypatch.setattr(version, "echo", lambda *_: 1 // 0)
    outcome = lictor("version")
    assert outcome.code == 1
    assert re.fullmatch(r"Internal error: ZeroDivisionError at \S+:\d+: .*\n", outcome.stderr)
    monkeypatch.setenv("LICTOR_TRACEBACK", "1")
    assert lictor("version").stderr.startswith("Traceback")


def test_no_command_prints_past_the_output_layer():
    modules = Path(terminal.__file__).parent.rglob("*.py")
    assert [one.name for one in modules if re.search(r"click\.s?echo", one.read_text())] == []
