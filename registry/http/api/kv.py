"""``/v1/kv``.

Flags are tested by presence: ``?recurse=false`` still recurses, as in Consul.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import islice
from typing import Final
from urllib.parse import unquote

from lictor import phrases
from lictor.registry.compat.streaming import LazyList
from lictor.registry.errors import InvalidRequest, Refused
from lictor.registry.filter import KEY_FIELDS
from lictor.registry.http.routing import pagination
from lictor.registry.http.routing.errors import StatusError
from lictor.registry.http.routing.large_reply import LargeReply
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import JSON, Ask, Reply, Text
from lictor.registry.http.routing.pagination import Listing
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import (
    AUDIT_DENIED,
    BLOCKING_WITH_HISTORY,
    RPC,
    VALIDATES_OPTIONS,
)
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.limits import input_limits
from lictor.registry.limits.budget import LOOP_BUDGET, metered
from lictor.registry.model.commands.kv import (
    CompareAndDeleteKey,
    CompareAndSetKey,
    DeleteKey,
    DeleteTree,
    LockKey,
    SetKey,
    UnlockKey,
)
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.questions.kv import ListKeys, ListLocks, NameKeys, ReadKey, SearchKeys
from lictor.registry.model.records import KVEntry
from lictor.registry.model.responses import KeyLocks, KeySearch
from lictor.registry.queries.answer import Answer
from lictor.registry.queries.large import LargeValue, large_value

from .lists import by

MISSING_KEY: Final = "the path must end in a key"

RAW_HEADERS: Final = {"X-Content-Type-Options": "nosniff", "Content-Security-Policy": "sandbox"}
"""Prevents a browser from executing a stored value."""

route = RouteTable(
    "kv",
    {
        "keys": ("flag", "Return only the key names."),
        "separator": (
            "string",
            "With `keys`: truncate names after the first separator. Of locks, omit those names.",
        ),
        "raw": ("flag", "Return only the raw value."),
        "text": ("string", "The text to find, in any case."),
        "prefix": ("string", "Only the keys with this prefix."),
        "session": ("string", "Only the locks of the session with this ID."),
        "node": ("string", "Only the locks of this node's sessions."),
        "from": ("string", "The `Next` of the response before."),
        "flags": ("integer", "An opaque number stored with the value."),
        "acquire": ("string", "Acquire the key's lock for this session."),
        "release": ("string", "Release this session's lock on the key."),
    },
    forward="all",
    audit=AUDIT_DENIED,
    quirks=RPC,
)


@route(
    "GET",
    "/v1/kv/{key}",
    acl="key:read",
    reads=BLOCKING_WITH_HISTORY,
    namespaced=False,
    query=("recurse", "keys", "separator", "raw"),
    listing=Listing(by("Key"), KEY_FIELDS, cut_by_servers=True),
)
def read_key(request: Request) -> Ask[list[KVEntry] | list[str] | Text]:
    """Read a key; ``?recurse`` reads all keys with the prefix, ``?keys`` only their names."""
    query = request.query
    if not (query.raw and query.any("keys", "recurse")):
        key = request.required(MISSING_KEY)
        request.refuse_namespace()
        return Ask(ReadKey(key), _present_raw if "raw" in query.names else _present_entry)
    request.refuse_namespace()
    limit, after = 0, ""
    if pagination.is_requested(query):
        part = pagination.parse_part(query)
        limit, after = part.limit, "".join(part.after or ())
    more = limit + 1 if limit else 0  # the extra row shows whether there is a next page
    question: ListKeys | NameKeys = ListKeys(request.rest, after, more)
    if "keys" in query:
        separator = query.get("separator") or query.get("seperator")
        question = NameKeys(request.rest, separator, after, more)
    found_when_empty = bool(after) or ("keys" in query and not request.rest)
    return Ask(question, partial(_present_list, limit, found_when_empty=found_when_empty))


def _present_list(
    limit: int, answer: Answer, *, found_when_empty: bool
) -> Reply[list[KVEntry] | list[str]]:
    large = large_value(answer) if answer.weight > LOOP_BUDGET else None
    if large is not None:
        return _large_page(large, limit) if limit else LargeReply.around(large)
    rows = answer.value
    if not rows and not found_when_empty:
        return Reply(404)
    if not limit:
        return Reply(200, answer.body, JSON)
    return Reply.of(rows[:limit], headers=_next_page(rows, limit))


def _large_page(large: LargeValue, limit: int) -> LargeReply:
    names = list(metered(map(_name, large.value)))
    page = LazyList(min(limit, len(names)), partial(islice, large.value, limit))
    return LargeReply.around(large._replace(value=page), _next_page(names, limit))


def _next_page(rows: Sequence[KVEntry | str], limit: int) -> dict[str, str]:
    """The header with the cursor of the next page, if ``rows`` has more than one page."""
    if len(rows) <= limit:
        return {}
    return {pagination.NEXT: pagination.token((_name(rows[limit - 1]),))}


def _name(row: KVEntry | str) -> str:
    return row if isinstance(row, str) else row.key


def _present_entry(answer: Answer) -> Reply[list[KVEntry]]:
    if answer.value is None:
        return Reply(404)
    return Reply(200, b"[" + answer.body + b"]", JSON)


def _present_raw(answer: Answer) -> Reply[Text]:
    if answer.value is None:
        return Reply(404)
    return Reply(200, answer.value.value or b"", "text/plain", RAW_HEADERS)


@route(
    "GET",
    "/v1/lictor/kv/search",
    acl="key:read",
    reads=VALIDATES_OPTIONS,
    since="lictor",
    query=("text", "prefix", "from"),
)
def search_keys(request: Request) -> Ask[KeySearch]:
    """Search the keys and values below `prefix` for `text`; continue with `Next` as `from`."""
    query = request.query
    input_limits.NAME.check(len(query.get("text")), "text")
    return Ask(SearchKeys(query.get("prefix"), query.get("text"), query.get("from")), once=True)


@route(
    "GET",
    "/v1/lictor/kv/locks",
    acl="key:read",
    reads=VALIDATES_OPTIONS,
    since="lictor",
    query=("prefix", "separator", "session", "node"),
)
def list_locks(request: Request) -> Ask[KeyLocks]:
    """List the locked keys below `prefix`, each with the session that holds it."""
    query = request.query
    question = ListLocks(
        query.get("prefix"), query.get("separator"), query.get("session"), query.get("node")
    )
    return Ask(question, once=True)


@route(
    "PUT",
    "/v1/kv/{key}",
    acl="key:write",
    reads=VALIDATES_OPTIONS,
    namespaced=False,
    body_limit="kv_max_value_size",
    query=("flags", "cas", "acquire", "release"),
    body=bytes,
)
def write_key(request: Request) -> AnyCommand:
    """Write a key; ``?cas``, ``?acquire`` and ``?release`` make the write conditional."""
    query = request.query
    request.refuse_namespace()
    key = request.required(MISSING_KEY)
    if request.config.validate_keys:
        validate_key(key)
    if not query.raw:
        return SetKey(key, request.body)
    _refuse_conflict(request, "cas", "acquire", "release")
    flags = request.number("flags") if "flags" in query else 0
    if "cas" in query:
        command: AnyCommand = CompareAndSetKey(
            key=key, value=request.body, index=request.number("cas"), flags=flags
        )
    elif "acquire" in query:
        command = LockKey(
            key=key, value=request.body, session=_session(request, "acquire"), flags=flags
        )
    elif "release" in query:
        command = UnlockKey(
            key=key, value=request.body, session=_session(request, "release"), flags=flags
        )
    else:
        command = SetKey(key=key, value=request.body, flags=flags)
    check_datacenter(query, request.config.datacenter)
    return command


def validate_key(key: str) -> None:
    """Refuse a name with outer white space or a ``..`` segment, also if that is escaped again."""
    if key != key.strip() or ".." in unquote(unquote(key)).split("/"):
        raise InvalidRequest(
            "invalid key name: it has leading or trailing white space or a .. segment; "
            "see disable_kv_key_validation"
        )


@route(
    "DELETE",
    "/v1/kv/{key}",
    acl="key:write",
    reads=VALIDATES_OPTIONS,
    namespaced=False,
    query=("recurse", "cas"),
)
def delete_key(request: Request) -> AnyCommand:
    """Delete a key, or with ``?recurse`` a prefix; ``?cas`` makes the delete conditional."""
    query = request.query
    request.refuse_namespace()
    if "recurse" not in query:
        request.required(MISSING_KEY)
    _refuse_conflict(request, "recurse", "cas")
    if "recurse" in query:
        command: AnyCommand = DeleteTree(prefix=request.rest)
    else:
        command = (
            CompareAndDeleteKey(key=request.rest, index=request.number("cas"))
            if "cas" in query
            else DeleteKey(key=request.rest)
        )
    check_datacenter(query, request.config.datacenter)
    return command


def _refuse_conflict(request: Request, *names: str) -> None:
    """Reject a query that has more than one of ``names``."""
    if request.query.raw and sum(name in request.query for name in names) > 1:
        given = " and ".join(f"?{name}" for name in names if name in request.query)
        raise StatusError(400, f"{given} exclude each other; keep one")


def _session(request: Request, name: str) -> str:
    session = request.query.get(name)
    if not session:
        check_datacenter(
            request.query, request.config.datacenter
        )  # an unknown datacenter comes first
        request.defer_authorization("key", request.rest)
        raise Refused(
            f"{phrases.MISSING_SESSION}: a lock is acquired and released with a session's ID"
        )
    return session
