"""What the operator allows a snapshot restore to do, beyond what is safe."""

from __future__ import annotations

from typing import Final

import msgspec


class Consent(msgspec.Struct, frozen=True, array_like=True):
    """The flags of a restore that the leader acts on."""

    other_cluster: bool = False
    """Whether another cluster's snapshot may replace what users wrote."""
    revived_tokens: bool = False
    """Whether the tokens that were deleted since the snapshot become valid again."""


NO_CONSENT: Final = Consent()
