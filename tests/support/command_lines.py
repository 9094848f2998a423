"""Lets a test override the flags of a harness, although Lictor refuses a repeated flag."""

from __future__ import annotations

from collections.abc import Iterable

from lictor.cli.main import load


def last_wins(words: Iterable[str]) -> list[str]:
    """``words``, which begin with a command's name, without the flags that later ones override.

    Only a flag in one word is dropped. Unknown flags stay: the program may be Consul.
    """
    words = list(words)
    command = load(words[0])
    for word in words[1:]:
        if word not in getattr(command, "commands", ()):
            break
        command = command.commands[word]
    single = {f"-{flag.word}": flag for flag in command.flags if not flag.multiple}
    end = words.index("--") if "--" in words else len(words)
    names = [str(word).partition("=")[0] for word in words[:end]]

    def is_overridden(at: int) -> bool:
        flag = single.get(names[at])
        return bool(flag) and (flag.switch or "=" in words[at]) and names[at] in names[at + 1 :]

    return [word for at, word in enumerate(words) if at >= end or not is_overridden(at)]
