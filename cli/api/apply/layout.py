"""The settings of a folder: its name, and how its files become keys."""

from __future__ import annotations

from typing import Final

import msgspec

from lictor.cli.console.documents import as_json, as_struct, parse_either
from lictor.process.errors import Failure

SETTINGS_FILE: Final = ".lictor.hcl"


class Layout(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The settings file, or the flags. ``None`` stands for a setting that is not given."""

    name: str | None = None
    prefix: str | None = None
    keys_only: bool | None = None
    expand: bool | tuple[str, ...] | None = None
    """Whether to expand files into keys, or the gitignore patterns of those to expand."""
    strip_extensions: bool | None = None
    trim: bool | None = None

    @property
    def key_prefix(self) -> str:
        """The prefix, empty or with one slash at its end."""
        prefix = (self.prefix or "").strip("/")
        return prefix and f"{prefix}/"

    def overridden_by(self, other: Layout) -> Layout:
        """These settings, but those that ``other`` gives."""
        given = {k: v for k, v in msgspec.structs.asdict(other).items() if v is not None}
        return msgspec.structs.replace(self, **given)


def parse_layout(text: str, path: str) -> Layout:
    """The settings in ``text``. Raises Failure."""
    try:
        return as_struct(as_json(parse_either(text), Layout), Layout)
    except ValueError as error:
        raise Failure(f"Error in {path}: {error}") from error
