"""Takes the journey's commands from the manual."""

import re

from support import markdown

TUTORIAL = markdown.ROOT / "docs/tutorials/production.md"
UPGRADING = markdown.ROOT / "docs/guides/upgrading.md"
GOAL = "getent hosts consul.service.consul"
MOST_COMMANDS = 14


def count_commands():
    """The tutorial's commands up to and with GOAL. Each part of a pipe or a list counts."""
    count = 0
    for command in markdown.commands(TUTORIAL):
        assert not re.search(r"\b(for|while|xargs)\b", command.text), "cannot count a loop"
        count += len(re.split(r"\|\|?|&&|;|\$\(", command.text))
        if GOAL in command.text:
            return count
    raise AssertionError(f"the tutorial lacks `{GOAL}`")


def follow_tutorial(network):
    """Run each command once, without a pause, and compare its output with the page's."""
    keep_variables = "set -a; touch variables; . ./variables; trap 'export -p >variables' EXIT"
    for command in markdown.commands(TUTORIAL):
        result = network.attempt(f"{keep_variables}\n{command.text}")
        print(f"$ {command.text}\n{result.stdout}", end="")
        assert result.returncode == 0, f"{TUTORIAL.name}:{command.line} failed"
        assert markdown.matches(result.stdout, command.output), f"expected {command.output!r}"
    count = count_commands()
    print(f"{count} commands until `{GOAL}` has answered")
    assert count <= MOST_COMMANDS


def commands_for_each_host(placeholder, version):
    """The paragraph of commands that installs ``lictor_PLACEHOLDER_amd64.deb``."""
    (commands,) = (
        paragraph.replace(placeholder, version).splitlines()
        for _, block in markdown.blocks(UPGRADING, "sh")
        for paragraph in block.split("\n\n")
        if f"lictor_{placeholder}_amd64.deb" in paragraph
    )
    assert len(commands) == 2, commands
    return commands
