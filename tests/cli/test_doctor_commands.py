"""Each command line in the doctor's advice names a command, and only flags that it has."""

import ast
import re
from pathlib import Path

import click

from lictor.cli.console.flags import split
from lictor.cli.main import load
from lictor.registry import doctor


def suggested():
    for path in sorted(Path(doctor.__file__).parent.glob("*.py")):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Constant) and isinstance(node.value, str):
                yield from re.findall(r"(?:^|(?<!`)`)lictor ([a-z][^`]*)", node.value)


def test_each_suggested_command_parses():
    lines = set(suggested())
    assert len(lines) > 30
    for line in lines:
        name, *words = line.replace("{}", "1").split()
        command = load(name)
        while isinstance(command, click.Group) and words and words[0] in command.commands:
            command = command.commands[words.pop(0)]
        if not isinstance(command, click.Group):
            split(command.flags, words, interspersed=True)
        else:
            assert words in ([], ["1"], ["1", "-force"]), line
