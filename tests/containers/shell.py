"""Commands with a timeout, and steps that print their duration."""

from __future__ import annotations

import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

LAST_LINES = 120
"""Lines of a failed command's output that are printed; a report of the doctor fits."""


class CommandFailed(Exception):
    """A command ended badly, or not in time; with the end of what it said."""


def run(
    *words: str | Path,
    seconds: float,
    stdin: str | None = None,
    env: Mapping[str, str] | None = None,
    cwd: Path | None = None,
) -> str:
    """What a command says on stdout.

    Raises:
        CommandFailed: it took longer than ``seconds``, or ended with another code than 0.
    """
    line = " ".join(str(word) for word in words)
    try:
        done = subprocess.run(
            words,
            input=stdin,
            env=env,
            cwd=cwd,
            capture_output=True,
            text=True,
            timeout=seconds,
            check=False,
        )
    except FileNotFoundError as error:
        raise CommandFailed(f"{line}: {error}") from error
    except subprocess.TimeoutExpired as error:
        raise CommandFailed(f"{line}: not done within {seconds:.0f} s") from error
    if done.returncode:
        output = "\n".join((done.stdout + done.stderr).splitlines()[-LAST_LINES:])
        raise CommandFailed(f"{line}: exit code {done.returncode}\n{output}")
    return done.stdout


def works(*words: str, seconds: float) -> bool:
    """Whether a command ends with 0 in time."""
    try:
        run(*words, seconds=seconds)
    except CommandFailed:
        return False
    return True


class Steps:
    """Says what is done, and how long it took."""

    @contextmanager
    def __call__(self, what: str) -> Iterator[None]:
        """One step."""
        print(f"{what} ...", end="", flush=True)
        began = time.monotonic()
        try:
            yield
        except BaseException:
            print(" no", flush=True)
            raise
        print(f" {time.monotonic() - began:.1f} s", flush=True)

    def note(self, fact: str) -> None:
        """A fact between two steps."""
        print(f"    {fact}", flush=True)


def words_of(line: str) -> Sequence[str]:
    """The lines of an output that have anything on them."""
    return [part for part in line.splitlines() if part.strip()]
