"""The file in which an operator keeps a management token, and the journal of its replacement."""

from __future__ import annotations

import os
import re
import shlex
import stat
from pathlib import Path
from typing import Final

import msgspec

from lictor.cli.commands.init import management, templates
from lictor.cli.commands.init.directory import Directory
from lictor.cli.commands.init.inventory import Token
from lictor.cli.commands.init.plan import INVENTORY, SECRET, File, encode
from lictor.process.errors import Failure
from lictor.process.files import saving
from lictor.runtime.text import NotText, decode_verbatim

_ASSIGNMENT: Final = re.compile(r"(?m)^([ \t]*(?:export +)?(?:LICTOR|CONSUL)_HTTP_TOKEN=)(.*)$")


class Journal(msgspec.Struct, frozen=True):
    """A replacement that has begun."""

    old: Token
    new: Token


class TokenFile:
    """A file with only the secret, or a shell file that sets it. Its methods raise OSError."""

    def __init__(self, path: Path, *, is_shell: bool) -> None:
        self.path = Path(os.path.realpath(path))
        self.is_shell = is_shell
        self.directory = Directory(self.path.parent)
        self.journal_path = Path(f"{self.path}.rotating")

    def secret(self) -> str:
        """The secret that the file has now. Raises Failure unless there is exactly one."""
        if not stat.S_ISREG(self.path.stat().st_mode):
            raise Failure(f"Error: {self.path} is not a regular file")
        text = self._text()
        found = {text.strip()}
        if self.is_shell:
            values = (match[2] for match in _ASSIGNMENT.finditer(text))
            try:
                found = {word for value in values for word in shlex.split(value, comments=True)}
            except ValueError as error:
                raise Failure(f"Error reading {self.path}: {error}") from error
        if len(found) != 1 or "" in found:
            raise Failure(f"Error: {self.path} must have exactly one token")
        return found.pop()

    def journal(self) -> Journal | None:
        """That of an interrupted run."""
        try:
            return msgspec.json.decode(self.journal_path.read_bytes(), type=Journal)
        except FileNotFoundError:
            return None
        except (ValueError, RecursionError) as error:
            raise Failure(f"Error: {self.journal_path} is damaged: {error}") from error

    def begin(self, journal: Journal) -> None:
        """Save ``journal`` durably."""
        with saving(self.journal_path, replace=False) as file:
            file.write(msgspec.json.encode(journal))

    def switch(self, journal: Journal) -> None:
        """Save the new secret durably, also in the other files of a folder of ``lictor init``."""
        before, text = self.path.stat(), self._text()
        if self.is_shell:
            for match in _ASSIGNMENT.finditer(text):
                text = templates.with_replaced(text, match[0], match[1] + journal.new.secret)
        else:
            text = text.replace(text.strip(), journal.new.secret)
        with saving(self.path) as file:
            created = os.fstat(file.fileno())
            if (created.st_uid, created.st_gid) != (before.st_uid, before.st_gid):
                os.fchown(file.fileno(), before.st_uid, before.st_gid)
            os.fchmod(file.fileno(), stat.S_IMODE(before.st_mode))
            file.write(text.encode(errors="surrogateescape"))
        if os.fsencode(journal.old.secret) in (self.directory.read(INVENTORY) or b""):
            inventory = self.directory.inventory()
            if inventory is not None and inventory.management.secret == journal.old.secret:
                inventory = management.switch_files(self.directory, inventory, journal.new)
                self.directory.write([File(INVENTORY, encode(inventory), SECRET, replaces=True)])

    def end(self) -> None:
        """Remove the journal, and the partial files of a run that was killed."""
        prefixes = (f"{self.path.name}.tmp.", f"{self.journal_path.name}.tmp.")
        for each in self.path.parent.iterdir():
            if each.name[:-8] in prefixes:
                each.unlink()
        self.journal_path.unlink()

    def _text(self) -> str:
        try:
            return decode_verbatim(self.path.read_bytes(), "surrogateescape")
        except NotText as error:
            raise Failure(f"Error reading {self.path}: {error}") from error
