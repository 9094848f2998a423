"""A suggested command means the same to a shell and to the CLI, whatever names it has."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from support.shells import NAMES, words_of

from lictor.cli.console.flags import BOOL, TEXT, Flag, parse
from lictor.runtime.escaping import escape
from lictor.shell import command_line, join

ROOT = Path(__file__).resolve().parents[1]
FLAGS = [Flag("-to", TEXT, ""), Flag("-abort", BOOL, "")]

characters = st.sampled_from(" -'\"`\n\\!~=$(){}*;#") | st.characters(
    codec="utf-8", min_codepoint=1
)
name_lists = st.lists(st.text(characters, max_size=8), min_size=1, max_size=40)


@given(name_lists)
@example(NAMES)
@settings(max_examples=30, deadline=None)
def test_a_shell_and_the_flag_parser_read_the_same_names_back(names):
    pairs = list(zip(names, reversed(names), strict=True))
    lines = [command_line("{} {} tcp -to={} -abort", a, b, a) for a, b in pairs]
    for (first, second), line, words in zip(pairs, lines, words_of(lines), strict=True):
        assert "`" not in line
        assert escape(line) == line
        parsed = parse(FLAGS, words, interspersed=True)
        assert parsed == ({"to": first, "abort": True}, (first, second, "tcp"))


def test_a_shell_without_escapes_still_reads_one_word_for_a_name():
    (words,) = words_of([join(NAMES)], shell="sh")
    for name, word in zip(NAMES, words, strict=True):
        assert word == name or "`" in name or not name.isprintable()


def test_a_path_stays_a_path():
    line = command_line("-config-dir {} &", Path("-a b/\udcff"))
    assert words_of([line.removesuffix("&")]) == [["-config-dir", "./-a b/\udcff"]]


def test_a_nul_does_not_shorten_a_name_to_another():
    assert words_of([join(["db\0x"])]) == [["db\\x00x"]]


PROGRAMS = (
    "lictor|consul|docker|podman|systemctl|journalctl|kubectl|nft|curl|sudo|chown|chmod|mkdir|rm|mv"
)
VALUE = "\0"
UNQUOTED = re.compile(
    rf"""
    `(?:{PROGRAMS}|echo)\ [^`]*{VALUE}                        # in backticks
    | (?:^|\s)`{VALUE}\ [^`]*`                                # a command that is extended
    | (?:^\s*|\n\ +|[:$]\ |\b[Rr]un\ |["'])(?:{PROGRAMS})     # on its own
      (?:\ [^\s`]*[^\s`,;.])*?\ (?:-[\w-]+=)?{VALUE}
    | \b(?:with|use|add|pass)\ --?[a-z][\w-]*[=\ ]{VALUE}     # a flag to add
    """,
    re.VERBOSE,
)
NOT_ADVICE = {
    "lictor apply manages ": "a sentence",
    "lictor run did not write the key ": "a sentence",
    "-delta works with -type=": "lists constants",
}
"""The beginnings of texts that only look like suggested commands."""
EXEMPT = ("cli/demo/", "src/lictor/shell.py")
"""The demo shows what it has just run itself, with names of its own."""


def template_of(node: ast.AST) -> str:
    """The text that ``node`` builds, with ``VALUE`` for each unquoted value."""
    match node:
        case ast.Constant(str(text)):
            return re.sub(r"\{\w*\}|%s", VALUE, text)
        case ast.JoinedStr(parts):
            return "".join(map(template_of, parts))
        case ast.BinOp(left, ast.Add(), right):
            return template_of(left) + template_of(right)
        case ast.FormattedValue(format_spec=ast.JoinedStr([ast.Constant("d")])):
            return "NUMBER"
        case ast.FormattedValue(value):
            return template_of(value)
        case ast.Name(name) | ast.Attribute(attr=name) if name.isupper():
            return "CONSTANT"
        case ast.Call(function) if ast.unparse(function) in {"quote", "shell.quote"}:
            return "QUOTED"
    return VALUE


def unquoted(source: str) -> list[int]:
    """The lines at which ``source`` puts a value into a command by itself."""
    found, pending = [], [ast.parse(source)]
    while pending:
        match node := pending.pop():
            case ast.Expr(ast.Constant()):  # a docstring
                continue
            case ast.Call(ast.Name("command_line"), [ast.Constant(), *values]):
                pending += values
                continue
            case ast.Call(ast.Name("command_line")):  # the template itself is built from values
                found.append(node.lineno)
            case ast.Constant(str()) | ast.JoinedStr() | ast.BinOp(op=ast.Add()):
                text = template_of(node)
                if UNQUOTED.search(text) and not text.startswith(tuple(NOT_ADVICE)):
                    found.append(node.lineno)
                if isinstance(node, ast.JoinedStr):
                    pending += [it for it in node.values if not isinstance(it, ast.Constant)]
                    continue
        pending += ast.iter_child_nodes(node)
    return found


@pytest.mark.parametrize(
    "source",
    [
        'f"Allow it with `lictor intention create -replace {source} {service}`."',
        'f"see `docker logs {name}{SUFFIX}`"',
        'f"    lictor host withdraw {each}"',
        'f"Undo it with `{command} -abort`."',
        'f"to permit that, add -env-allow={name}"',
        'f"lictor rollout {shlex.quote(name)} -abort"',
        'FIX = "Run `lictor host remove {name}`."',
        '"Run `lictor host remove %s`." % name',
        '"lictor services deregister -id=" + name',
        'command_line(f"lictor rollout {name} -to={{}}", version)',
    ],
)
def test_the_guard_finds_a_value_in_a_command(source):
    assert unquoted(source)


def test_no_source_puts_a_value_into_a_command_by_itself():
    folders = [path.parent.resolve() for path in ROOT.glob("src/lictor/*/__init__.py")]
    paths = [*ROOT.glob("src/lictor/*.py"), *(it for top in folders for it in top.rglob("*.py"))]
    found = [
        f"{name}:{line}"
        for path in paths
        if not (name := str(path.relative_to(ROOT))).startswith(EXEMPT)
        for line in unquoted(path.read_text(encoding="utf-8"))
    ]
    assert found == [], "build these with lictor.shell.command_line"
