"""The demo's output: step titles, commands as the user would type them, and their results."""

from __future__ import annotations

from collections.abc import Callable
from itertools import count
from typing import Final

from lictor.process.errors import Failure
from lictor.process.terminal import echo, echo_block, echo_styled
from lictor.runtime.escaping import escape

from .cluster import wait_until

DOT_EVERY: Final = 10
"""Polls per progress dot: about a second."""


def title(text: str, expected: str) -> None:
    """Print a step's title and its expected result."""
    echo("")
    echo_styled(text, bold=True)
    say(expected)


def show(line: str) -> None:
    """Print a command."""
    echo_styled(f"   $ {line}", color="cyan")


def say(line: str) -> None:
    """Print a line of output."""
    echo(f"   {line}")


def wait_for(what: str, holds: Callable[[], bool], timeout: float) -> None:
    """Wait until ``holds``, printing dots. Raises Failure after ``timeout`` seconds."""
    echo_block(f"   waiting for {escape(what)} ", end="")
    looks = count(1)

    def tick() -> None:
        if next(looks) % DOT_EVERY == 0:
            echo_block(".", end="")

    try:
        held = wait_until(holds, timeout=timeout, tick=tick)
    except BaseException:
        echo("")
        raise
    echo(" yes" if held else " no")
    if not held:
        raise Failure(f"Timed out waiting for {what} after {timeout:.0f} s.")
