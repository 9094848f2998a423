"""Unix times as the API and the commands print them: RFC 3339 in UTC, to the second."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Final

_EPOCH: Final = datetime.fromtimestamp(0, UTC)


def rfc3339(seconds: float) -> str:
    """``seconds`` since the Unix epoch; the number itself if its year is not from 1 to 9999."""
    try:
        moment = _EPOCH + timedelta(seconds=seconds)
    except OverflowError, ValueError:
        return str(seconds)
    return moment.isoformat(timespec="seconds").removesuffix("+00:00") + "Z"
