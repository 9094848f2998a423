"""No command drops a word that was typed. The cases come from the command tree."""

import re

import click
import pytest
from support.mentions import Mentions

from lictor.cli.commands.base import Command
from lictor.cli.commands.not_built import NotBuilt
from lictor.cli.console.flags import MANY
from lictor.cli.main import COMMANDS, load


def leaves(path, command):
    if isinstance(command, click.Group):
        for name, child in command.commands.items():
            yield from leaves(f"{path} {name}", child)
    elif not isinstance(command, NotBuilt):
        yield path, command


TREE = {path: command for name in COMMANDS for path, command in leaves(name, load(name))}
ANSWERS_WITH_1 = {"dns explain", "intention check", "intention explain"}
every_command = pytest.mark.parametrize("path", TREE)


@pytest.fixture
def refused(lictor, agent, monkeypatch, tmp_path):
    """Run a command line that must fail before the command's function is called."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("LICTOR_EXIT_CODES", raising=False)

    def call(path, *words):
        calls = []
        monkeypatch.setattr(TREE[path], "callback", lambda **values: calls.append(values))
        outcome = lictor(*path.split(), *words)
        assert outcome.code == (2 if path in ANSWERS_WITH_1 else 1), words
        assert (outcome.stdout, calls, agent.requests) == ("", [], []), words
        assert not list(tmp_path.iterdir())
        return outcome.stderr

    return call


@every_command
def test_a_command_takes_as_many_arguments_as_its_usage_shows(path):
    command = TREE[path]
    assert isinstance(command, Command)
    first_form = command.usage.partition(",")[0]
    shown = re.findall(r"\[[^]]*\]|\S+", re.sub(r"\[options\]|-\w+ [A-Z]+", "", first_form))
    is_list = "..." in first_form or "--" in first_form or path == "intention create"  # -file
    assert command.max_args == (MANY if is_list else len(shown))


@pytest.mark.parametrize("path", [path for path in TREE if TREE[path].max_args != MANY])
def test_a_stray_word_is_refused_and_not_shown(path, refused):
    error = refused(path, *["s3cret"] * (TREE[path].max_args + 1))
    assert "arguments" in error
    assert "s3cret" not in error


@every_command
def test_a_repeated_single_flag_is_refused(path, refused):
    for flag in TREE[path].flags:
        if not flag.multiple:
            for second in ("0", "1"):
                error = refused(path, f"-{flag.word}=1", f"--{flag.word}={second}")
                assert error == Mentions(f"-{flag.word} ... repeated")


@every_command
def test_a_repeated_key_is_refused(path, refused):
    for flag in TREE[path].flags:
        if separator := flag.kind.separator:
            words = (f"-{flag.word}={key}{separator}{value}" for key, value in ("a1", "b2", "a3"))
            assert refused(path, *words) == Mentions(f'"a" ... -{flag.word} ... repeated')


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("acl token create -templated-policy=a -templated-policy=b", "-templated-policy-file"),
        ("acl role create -name=r -templated-policy=a -var=name:x -var=Name:y", "repeated"),
        ("acl token delete -id=a -accessor-id=b", "alias"),
        ("connect envoy -sidecar-for=web -bootstrap stray", "no arguments"),
    ],
)
def test_no_value_replaces_or_hides_another(lictor, agent, line, error):
    outcome = lictor(*line.split())
    assert (outcome.code, outcome.stderr, agent.requests) == (1, Mentions(error), [])


@pytest.mark.parametrize("path", [path for path in TREE if not TREE[path].interspersed])
def test_a_flag_after_an_argument_is_refused(path, refused):
    if TREE[path].program_at != 0:  # there it belongs to the program
        for flag in TREE[path].flags:
            assert "argument" in refused(path, "word", f"-{flag.word}=1")


@pytest.mark.parametrize(
    ("line", "args"),
    [
        ("kv put n -5", "n -5"),
        ("kv put -- k -flags=1", "k -flags=1"),
        ("lock jobs/a echo -n --verbose -- x", "jobs/a echo -n --verbose -- x"),
        ("watch -type=nodes ./handler -type=x", "./handler -type=x"),
        ("exec ls -l", "ls -l"),
        ("exec -- rsync --verbose", "rsync --verbose"),
        ("run -name=web -- ./web -port=1 -- x", "./web -port=1 -- x"),
    ],
)
def test_other_words_with_a_dash_stay_arguments(line, args):
    [path] = (path for path in TREE if line.startswith(f"{path} "))
    assert TREE[path].parse(line.removeprefix(path).split())[1] == tuple(args.split())


def test_a_stray_word_does_not_become_the_program(refused):
    assert "--" in refused("run", "-name=web", "-mesh", "true", "--", "./web")


@pytest.mark.parametrize(
    ("path", "variable", "unit", "name", "expected"),
    [
        ("run", "LICTOR_RUN_UNIT=bank", "-name=bank", "name", "2m"),
        ("connect proxy", "LICTOR_EXIT_CODES=detailed", "-sidecar-for=a", "sidecar-for", "2m"),
        ("connect proxy", "LICTOR_EXIT_CODES=detailed", "-start-timeout=1m", "start-timeout", 120),
    ],
)
def test_the_options_of_a_unit_override_its_own_flags(
    path, variable, unit, name, expected, monkeypatch, lictor
):
    monkeypatch.setenv(*variable.split("="))
    values, _ = TREE[path].parse([unit, f"-{name}=2m"])
    assert values[name.replace("-", "_")] == expected
    assert "repeated" in lictor(*path.split(), unit, f"-{name}=2m", f"-{name}=3m").stderr
