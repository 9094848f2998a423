"""``/v1/lictor/history`` and ``/rollback``."""

from __future__ import annotations

from typing import Final, cast

from lictor.connect.discovery.config_entries import AnyEntry, ServiceDefaults
from lictor.registry.config_entries.kinds import KINDS
from lictor.registry.http.api.mesh.config import require_permissive_allowed
from lictor.registry.http.api.mesh.entry_warnings import write_with_warnings
from lictor.registry.http.routing.errors import bad_request
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Propose, Reply
from lictor.registry.http.routing.past import moment
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import AUDIT_DENIED, BLOCKING
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.limits import input_limits
from lictor.registry.model.commands.history import PurgeEntry, PurgeHistory, RollBackKeys
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.commands.mesh import (
    DeleteConfigEntry,
    SetConfigEntry,
    SetServiceIntentions,
)
from lictor.registry.model.questions.history import (
    ListKeyEvents,
    ListRevisions,
    PlanRollback,
    ReadHistoryStatus,
    ReadTimeline,
)
from lictor.registry.model.questions.mesh import ReadConfigEntry
from lictor.registry.model.questions.wrappers import At
from lictor.registry.model.records import ServiceIntentions
from lictor.registry.queries.handlers.history import KV, MAX_LIMIT
from lictor.registry.state.commands.mesh.route_age import age_of
from lictor.registry.state.mesh_config import as_read

DEFAULT_LIMIT: Final = 100
MISSING_KEY: Final = "the path must end in a key"

route = RouteTable(
    "lictor",
    {
        "to": ("string", "Required. The index to go back to; for a GET, also an RFC 3339 time."),
        "cas": ("integer", "Required. The index of the state that you reviewed."),
        "page": ("string", "Continue a list: the `Next` of its previous page."),
    },
    since="lictor",
    audit=AUDIT_DENIED,
    forward="all",
)


@route("GET", "/v1/lictor/history", acl="public", reads=BLOCKING)
def read_status(request: Request) -> ReadHistoryStatus:
    """Read the oldest index and time of the history, its size, and what fills it."""
    return ReadHistoryStatus()


@route("GET", "/v1/lictor/history/kv/{key}", acl="key:write", reads=BLOCKING, query=("limit",))
def list_key_revisions(request: Request) -> ListRevisions:
    """List a key's revisions, newest first."""
    return ListRevisions(KV, request.required(MISSING_KEY), limit_of(request))


@route(
    "GET",
    "/v1/lictor/history/folder/{prefix}",
    acl="key:read",
    reads=BLOCKING,
    query=("limit", "page"),
)
def list_folder_changes(request: Request) -> ListKeyEvents:
    """List the changes of the keys below a prefix, newest first, without their values."""
    return ListKeyEvents(request.rest, False, limit_of(request), *page_of(request))  # noqa: FBT003


@route(
    "GET",
    "/v1/lictor/history/deleted/{prefix}",
    acl="key:write",
    reads=BLOCKING,
    query=("limit", "page"),
)
def list_deleted_keys(request: Request) -> ListKeyEvents:
    """List the deleted keys below a prefix, newest first; ``PreviousIndex`` restores one."""
    return ListKeyEvents(request.rest, True, limit_of(request), *page_of(request))  # noqa: FBT003


@route("DELETE", "/v1/lictor/history/kv/{key}", acl="key:write", query=("recurse",))
def purge_key(request: Request) -> Propose[int]:
    """Erase the past values of a key, or with ``?recurse`` of a prefix; return their number."""
    check_datacenter(request.query, request.config.datacenter)
    return Propose(PurgeHistory(*keys_of(request)))


@route(
    "GET", "/v1/lictor/history/config/{entry}", acl="service:read", reads=BLOCKING, query=("limit",)
)
def list_entry_revisions(request: Request) -> ListRevisions:
    """List the revisions of the config entry ``kind/name``, newest first."""
    return ListRevisions(*_entry(request), limit_of(request))


@route("DELETE", "/v1/lictor/history/config/{entry}", acl="service:write")
def purge_entry(request: Request) -> Propose[int]:
    """Erase the past revisions of the entry ``kind/name`` in one datacenter; return how many."""
    kind, name = _entry(request)
    input_limits.NAME.check(len(name), "Name")
    check_datacenter(request.query, request.config.datacenter)
    return Propose(PurgeEntry(kind, name))


@route(
    "GET",
    "/v1/lictor/history/health/{service}",
    acl="node:read,service:read",
    reads=BLOCKING,
    query=("limit",),
)
def read_timeline(request: Request) -> ReadTimeline:
    """List the status changes of a service's checks and those of its nodes, newest first."""
    return ReadTimeline(request.required("the path must end in a service name"), limit_of(request))


@route(
    "GET", "/v1/lictor/rollback/kv/{key}", acl="key:write", reads=BLOCKING, query=("to", "recurse")
)
def plan_rollback(request: Request) -> PlanRollback:
    """List how a key, or with ``?recurse`` a prefix, differs from what it was at ``?to``."""
    return PlanRollback(*keys_of(request), *moment(request.query.get("to"), "to"))


@route("PUT", "/v1/lictor/rollback/kv/{key}", acl="key:write", query=("to", "recurse", "cas"))
def roll_back(request: Request) -> RollBackKeys:
    """Atomically restore keys to the index ``?to``; ``false`` if one changed after ``?cas``."""
    to, time = moment(request.query.get("to"), "to")
    cas, cas_time = moment(request.query.get("cas"), "cas")
    if time or cas_time:
        raise bad_request("?to and ?cas must be indexes: To and X-Consul-Index of the GET request")
    check_datacenter(request.query, request.config.datacenter)
    return RollBackKeys(*keys_of(request), to=to, expected=cas)


@route(
    "PUT",
    "/v1/lictor/rollback/config/{entry}",
    acl="service:write",
    query=("to", "cas"),
    in_primary=True,
)
async def roll_back_entry(request: Request) -> Reply[bool]:
    """Restore the entry ``kind/name`` to ``?to``; ``false`` unless ``?cas`` is its modify index."""
    kind, name = _entry(request)
    check_datacenter(request.query, request.config.datacenter)
    to, (cas, time) = (moment(request.query.get(each), each) for each in ("to", "cas"))
    if time:
        raise bad_request("?cas must be the entry's modify index, or 0 if it does not exist")
    question = ReadConfigEntry(kind, name, as_stored=True)
    past = (await request.server.read(At(question, *to))).value
    command: AnyCommand
    if past is None:
        command = DeleteConfigEntry(kind, name, cas)
    elif isinstance(past, ServiceIntentions):
        command = SetServiceIntentions(past, cas, restores=True, as_written=True)
    else:
        plain = await request.offload(KINDS[kind].check, as_read(past))  # refuses a hidden key
        await require_permissive_allowed(request, past)
        restores = _needs_restoring(past, (await request.server.read(question)).value)
        command = SetConfigEntry(
            past if restores else cast("AnyEntry", plain),
            cas,
            restores=restores,
            as_written=True,
            exact=True,
        )
    return await write_with_warnings(request, command, lambda: request.write(command))


def _needs_restoring(past: AnyEntry, current: AnyEntry | None) -> bool:
    """Whether a plain write would not bring ``past`` back."""
    if isinstance(past, ServiceDefaults) and not past.protocol:
        if isinstance(current, ServiceDefaults) and not current.protocol:
            return past.inherits_protocol != current.inherits_protocol
        return not past.inherits_protocol
    return age_of(past) != age_of(current)


def _entry(request: Request) -> tuple[str, str]:
    kind, _, name = request.rest.partition("/")
    if not name or kind not in KINDS:
        raise bad_request("the path must end in the kind and the name of a config entry")
    return kind, name


def page_of(request: Request) -> tuple[int, str]:
    """The index and the key after which ``?page`` continues a list."""
    if not (text := request.query.get("page")):
        return 0, ""
    index, colon, key = text.partition(":")
    if not (colon and index.isascii() and index.isdigit() and len(index) < 19 and int(index)):
        raise bad_request("Invalid page: it must be the Next of the previous page")
    return int(index), key


def keys_of(request: Request) -> tuple[str, bool]:
    """The key in the path, and whether ``?recurse`` makes it a prefix."""
    recurse = "recurse" in request.query
    return request.rest if recurse else request.required(MISSING_KEY), recurse


def limit_of(request: Request) -> int:
    """The number of rows that ``?limit`` asks for."""
    text = request.query.get("limit") or str(DEFAULT_LIMIT)
    if not (text.isascii() and text.isdigit() and len(text) < 9 and 0 < int(text) <= MAX_LIMIT):
        raise bad_request(f"Invalid limit: it must be between 1 and {MAX_LIMIT}")
    return int(text)
