"""Which requests get a record as Lictor's own programs need it, and not in Consul's form.

They ask by a parameter. Those of older releases did not, so :func:`_is_older_program` guesses.
Nothing else may depend on ``User-Agent``.
"""

from __future__ import annotations

import re
from typing import Final

from lictor.registry.http.routing.request import Request

_ENTRY_READERS: Final = re.compile(r"lictor-cli|Python/\S+ aiohttp/\S+")
"""The CLI, sidecars and native services."""
_PROXY_READERS: Final = re.compile(r"(lictor-.*)?")
"""Also the Python client, and the xDS server, which sends no name."""


def wants_text(request: Request) -> bool:
    """Whether to give config entries and chains as they are stored, with durations as text."""
    if form := request.query.get("durations"):
        return form == "text"
    return _is_older_program(request, _ENTRY_READERS)


def wants_registration(request: Request) -> bool:
    """Whether to give a local proxy without its central defaults."""
    is_requested = "as-registered" in request.query or wants_text(request)
    return is_requested or _is_older_program(request, _PROXY_READERS)


def _is_older_program(request: Request, names: re.Pattern[str]) -> bool:
    return names.fullmatch(request.headers.get("User-Agent", "")) is not None
