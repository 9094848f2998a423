"""``/debug/pprof``: CPU and memory profiles of the process. Also the names of its RPC calls.

With ACLs enabled, profiles need ``operator:read`` regardless of ``enable_debug``; otherwise they
need ``enable_debug``. The paths are Go's, so that ``debug`` commands find them; profiles are text.
"""

from __future__ import annotations

import re
from typing import Final, get_args

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.compat.url import BadNumber, parse_uint
from lictor.registry.errors import PermissionDenied
from lictor.registry.http.api.lists import texts
from lictor.registry.http.routing.errors import StatusError
from lictor.registry.http.routing.outcomes import TEXT, Reply, Text
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.redaction import HIDDEN
from lictor.registry.rpc.protocol import Call

PROFILE_SECONDS: Final = 30
MAX_SECONDS: Final = 600

SECRET_FLAGS: Final = {
    b"encrypt": re.compile(rb"."),
    b"hcl": re.compile(
        rb"token|encrypt|secret|key|password|header|join|check|watch|config|://|\\", re.IGNORECASE
    ),
    **dict.fromkeys((b"join", b"join-wan", b"retry-join", b"retry-join-wan"), re.compile(rb"=")),
}
"""Agent flags that may hold a secret, each with the marker of such a value."""

route = RouteTable(
    "agent",
    {"seconds": ("integer", "The duration of the profile.")},
    local_acl=True,
    rate_limited=False,
)


@route("GET", "/debug/pprof/{profile}", acl="operator:read", namespaced=False, query=("seconds",))
async def read_profile(request: Request) -> Reply[Text]:
    """Read a profile of the process; without a name, list the profiles."""
    if request.context.tokens is None:
        if not request.config.enable_debug:
            raise StatusError(401, phrases.ACL_DISABLED, code=ErrorCode.ACL_DISABLED)
    else:
        try:
            request.require("operator", "", "read")
        except PermissionDenied as error:
            raise StatusError(403, "") from error
    profile = await request.process.profile(request.rest, seconds=_seconds(request))
    if profile is None:
        return Reply(404, b"no such profile exists\n", TEXT)
    if request.rest == "cmdline":
        profile = b"\0".join(redacted(profile.split(b"\0")))
    return Reply(200, profile, TEXT)


@route(
    "GET",
    "/v1/internal/rpc/methods",
    acl="operator:read",
    since="2.0",
    query=("dc",),
    listing=texts("Name"),
)
def list_rpc_methods(request: Request) -> Reply[list[str]]:
    """List the names of Lictor's RPC calls."""
    request.require("operator", "", "read")
    return Reply.of(sorted(call.__name__ for call in get_args(Call)))


def redacted(arguments: list[bytes]) -> list[bytes]:
    """A command line without the values that may hold the gossip key, a token or a password."""
    shown: list[bytes] = []
    previous = b""
    for argument in arguments:
        flag, equals, value = argument.partition(b"=")
        if _is_secret(previous, argument):
            shown.append(HIDDEN.encode())
        elif _is_secret(flag, value):
            shown.append(flag + equals + HIDDEN.encode())
        else:
            shown.append(argument)
        previous = argument
    return shown


def _is_secret(flag: bytes, value: bytes) -> bool:
    mark = SECRET_FLAGS.get(flag.lstrip(b"-")) if flag.startswith(b"-") else None
    return mark is not None and mark.search(value) is not None


def _seconds(request: Request) -> float:
    """``?seconds``; an invalid value selects the default, as in Go."""
    try:
        seconds = parse_uint(request.query.get("seconds"))
    except BadNumber:
        seconds = 0
    return min(seconds or PROFILE_SECONDS, MAX_SECONDS)
