"""Lists the files of a folder, without those that are ignored and without leaving it."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterable, Iterator
from pathlib import Path
from typing import Final

from lictor.cli.console.formats import read_text
from lictor.process.errors import Failure
from lictor.runtime.os_text import open_error

from .gitignore import Patterns
from .layout import SETTINGS_FILE

IGNORE_FILE: Final = ".lictorignore"
GIT: Final = ".git"
MAX_DEPTH: Final = 64
MAX_PATHS: Final = 1_000_000
"""Links to folders can multiply the paths without forming a loop."""

LEFTOVERS: Final = (
    "*~", "\\#*#", "~$*", "*.sw[nop]", "*.[Bb][Aa][Kk]", "*.orig", "*.rej", "*.[Tt][Mm][Pp]",
    "[Tt]humbs.db", "ehthumbs.db", "[Dd]esktop.ini", "*:Zone.Identifier", "__MACOSX/", "Icon[\r]",
)  # fmt: skip
"""What editors, merge tools and file managers leave behind, as gitignore patterns."""


def patterns(lines: Iterable[str], source: str, warn: Callable[[str], None]) -> Patterns:
    """The gitignore patterns in ``lines``. Raises Failure."""
    try:
        found = Patterns(lines)
    except ValueError as error:
        raise Failure(f"Error in {source}: {error}") from error
    for line in found.malformed:
        warn(f'the pattern "{line}" in {source} is malformed, and matches nothing')
    return found


class Files:
    """The files of ``folder``, other than ``outputs``. ``warn`` is told of each that is skipped."""

    def __init__(self, folder: Path, outputs: Collection[str], warn: Callable[[str], None]) -> None:
        self.folder = folder
        self._root = _real(folder)
        self._outputs = {_real(Path(each)) for each in outputs}
        self._warn = warn
        self._leftovers = Patterns(LEFTOVERS)
        self._ignored = patterns(
            self.text_of(IGNORE_FILE).split("\n"), str(folder / IGNORE_FILE), warn
        )
        self._count = 0

    def text_of(self, name: str) -> str:
        """The text of a file at the top of the folder; empty if there is none. Raises Failure."""
        path = self.folder / name
        if not os.path.lexists(path):
            return ""
        self._check_link(path)
        if not path.is_file():
            raise Failure(f"Error: {path} is not a file")
        return read_text(f"@{path}", failing="Error reading the folder")

    def __iter__(self) -> Iterator[Path]:
        """Every file, by name. Raises Failure."""
        return self._below(self.folder, (self._root,))

    def _below(self, folder: Path, parents: tuple[Path, ...]) -> Iterator[Path]:
        if len(parents) > MAX_DEPTH:
            raise Failure(f"Error: {folder} is nested too deeply")
        try:
            paths = [(path, path.is_dir()) for path in sorted(folder.iterdir())]
        except OSError as error:
            raise Failure(f"Error reading the folder: {open_error(error, str(folder))}") from error
        self._count += len(paths)
        if self._count > MAX_PATHS:
            raise Failure(f"Error: {self.folder} has more than {MAX_PATHS} files")
        for path, is_dir in paths:
            if self._is_skipped(path, is_dir=is_dir):
                continue
            real = self._check_link(path) if path.is_symlink() else parents[-1] / path.name
            if is_dir and real in parents:
                raise Failure(f"Error: the symbolic link {path} forms a loop")
            if is_dir:
                yield from self._below(path, (*parents, real))
            elif not path.is_file():
                raise Failure(f"Error: {path} is neither a file nor a folder")
            elif real in self._outputs:
                self._warn(f"skipping {path}: it is the saved plan")
            else:
                yield path

    def _is_skipped(self, path: Path, *, is_dir: bool) -> bool:
        relative, slash = path.relative_to(self.folder).as_posix(), "/" * is_dir
        if path.name == GIT or relative in {IGNORE_FILE, SETTINGS_FILE}:
            return True
        is_ignored = self._ignored.match(relative, is_dir=is_dir)
        if is_ignored is not None:
            reason = f"{IGNORE_FILE} excludes it" if is_ignored else ""
        elif path.name in {IGNORE_FILE, SETTINGS_FILE}:
            reason = "it counts only at the top of the folder"
        elif path.name.startswith("."):
            reason = f"its name begins with a dot (!{path.name} in {IGNORE_FILE} includes it)"
        elif self._leftovers.match(path.name, is_dir=is_dir):
            reason = f"it looks like a leftover (!{path.name} in {IGNORE_FILE} includes it)"
        else:
            reason = ""
        if reason:
            self._warn(f"skipping {path}{slash}: {reason}")
        return bool(reason)

    def _check_link(self, path: Path) -> Path:
        """Where ``path`` leads. A checkout's ``.git`` can hold credentials."""
        real = _real(path)
        if not real.is_relative_to(self._root) or GIT in real.relative_to(self._root).parts:
            raise Failure(f"Error: the symbolic link {path} leads out of the folder")
        return real


def _real(path: Path) -> Path:
    return Path(os.path.realpath(path))  # Path.resolve raises on a loop
