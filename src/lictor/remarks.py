"""What a dry run of a write has found. The command line and the web UI only show it."""

from __future__ import annotations

from typing import Literal

import msgspec


class Remark(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """One result of a dry run."""

    level: Literal["refusal", "objection", "warning", "note"]
    """`refusal`: the servers would refuse the write. `objection`: the write would do harm, so it
    needs the user's consent. `warning`: it may not do what is meant. `note`: it is worth knowing.
    """
    text: str
    """A sentence for the user, which names no flag and no button."""
    item: str = ""
    """What would be written, as ``kind/name``; empty for a remark on all writes together."""
