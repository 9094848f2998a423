"""The debug line of each request. It has no headers and no body, and no secret of the URL."""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import unquote, unquote_plus

import structlog

from lictor import phrases
from lictor.registry.compat import durations
from lictor.registry.compat.url import clean_path, encode_path
from lictor.registry.http.routing import path_rest

log = structlog.get_logger("http")

HIDDEN: Final = "<hidden>"
MAX_URL: Final = 2048
"""Characters of a URL that are logged."""

_CREDENTIALS: Final = re.compile(r"\A([^/?]*://)[^/?]*@")
_SECRET_PATH: Final = re.compile(r"/v1/+acl/+(?:info|clone|destroy)(?:/|\Z)", re.IGNORECASE)
"""Old clients put a secret ID in these paths. As in Consul, session IDs are shown."""
_PARAMETER: Final = re.compile(r"(?<=[?&;#])([^?&;#=]*)=([^&;]+)")
_APPENDED: Final = re.compile(r"(?<=token=).+", re.IGNORECASE)
_SECRET_NAME: Final = re.compile(r"token|secret|password", re.IGNORECASE)


def redacted(target: str) -> str:
    """``target`` without its secrets, however they are escaped, and cut to :data:`MAX_URL`."""
    target = _CREDENTIALS.sub(rf"\1{HIDDEN}@", target)
    path = target[:MAX_URL].partition("?")[0]
    shown, decoded = target[:MAX_URL], unquote(path, errors="surrogateescape")
    secret_path = _SECRET_PATH.search(decoded) or _SECRET_PATH.search(clean_path(decoded))
    if secret_path:
        start = encode_path(secret_path.string[: secret_path.end()])
        shown = start + HIDDEN + shown[len(path) :]

    def parameter(found: re.Match[str]) -> str:
        name = unquote_plus(found[1])
        if _SECRET_NAME.search(name) or (secret_path and name == path_rest.PARAMETER):
            return f"{found[1]}={HIDDEN}"
        # as in ?stale=true?token=..., which a script makes by appending
        return f"{found[1]}={_APPENDED.sub(HIDDEN, found[2])}"

    return _PARAMETER.sub(parameter, shown) + ("..." if len(target) > MAX_URL else "")


def log_request(method: str, target: str, *, status: int, peer: object, seconds: float) -> None:
    """Log a request that has ended. ``status`` is 0 if it got no response."""
    caller = "@"  # Go's name for the peer of a Unix socket
    if isinstance(peer, tuple):
        caller = f"[{peer[0]}]:{peer[1]}" if ":" in peer[0] else f"{peer[0]}:{peer[1]}"
    log.debug(
        phrases.REQUEST_LOGGED,
        method=method,
        url=redacted(target),
        **{"from": caller},
        latency=durations.format(round(seconds, 6)),
        status=status or "aborted",
    )
