"""Shell completion: ``lictor -complete WORD...`` lists what the last word may become."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from lictor.process.terminal import echo

from .commands.base import Command, Group
from .main import COMMANDS, NOT_BUILT, load


def print_candidates(words: Sequence[str]) -> None:
    """Print one on each line."""
    echo(*candidates(words))


def candidates(words: Sequence[str]) -> list[str]:
    """The commands or flags that start with the last word, and may follow the others."""
    *before, typed = words or [""]
    choices = _choices(before, wants_flag=typed.startswith("-"))
    return sorted(each for each in choices if each.startswith(typed))


def _choices(before: list[str], *, wants_flag: bool) -> Iterable[str]:
    if not before:
        return COMMANDS.keys() - NOT_BUILT.keys()
    if before[0] not in COMMANDS or "--" in before:
        return ()
    found, rest = load(before[0]), before[1:]
    while isinstance(found, Group) and rest and rest[0] in found.commands:
        found = found.commands[rest.pop(0)]
    if isinstance(found, Group) and not rest:
        return found.listed()
    if isinstance(found, Command) and wants_flag:
        return (f"-{one.word}" for one in found.flags)
    return ()
