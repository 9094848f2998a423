"""``/v1/lictor/health``: a service's instances, as the changes since the caller's last response.

Invariants
    I1  Every response is made from the answer that the caller's token gets now.
    I2  A version is a base only for a token that was sent it. Removed instances are named by their
        positions in that list, so a response names nothing that its token may not read.
"""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from functools import partial
from operator import attrgetter
from typing import Final

import msgspec

from lictor.registry.agent.cache import WATCH_INDEX
from lictor.registry.http.routing import options
from lictor.registry.http.routing.outcomes import JSON, Ask, Render, Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.response import index_headers
from lictor.registry.http.routing.route_options import RPC, Reads
from lictor.registry.http.routing.routes import Options, RouteTable
from lictor.registry.limits.budget import metered
from lictor.registry.model.questions.catalog import ServiceHealth
from lictor.registry.model.questions.wrappers import Filtered
from lictor.registry.model.records import CheckServiceNode, Record
from lictor.registry.queries.answer import Answer
from lictor.registry.queries.blocking import deadline, is_invalidated
from lictor.registry.queries.handlers.catalog_rows import order_of
from lictor.registry.queries.materializer import FEW_RECORDS
from lictor.registry.queries.rows import Row, RowList
from lictor.runtime.projection import Edit, edit_between

from . import health

ENTRY_BYTES: Final = 400
"""The memory of a remembered version, apart from the 8 bytes for the hash of each row."""

route = RouteTable(
    "lictor",
    {
        "since": ("string", "The `Version` of the last response."),
        "passing": health.route.parameters["passing"],
    },
    since="lictor",
    forward="all",
    quirks=RPC,
)

_OPTIONS: Final[Options] = {
    "reads": Reads(blocking=True, discovery=True),
    "query": ("since", "passing", "node-meta", "filter", "merge-central-config"),
}


class InstanceChanges(Record, frozen=True, kw_only=True):
    """The changes that turn the list ``Base`` into ``Version``; without a base, the whole list."""

    version: str
    """Pass it as ``?since`` next time. Empty if the agent does not follow this list, which then
    always comes whole.
    """
    base: str
    """The version that the changes apply to; empty if ``Instances`` is the whole list."""
    removed: list[int]
    """Ascending positions in the old list. A changed instance is removed and added."""
    added: list[int]
    """With a base: the ascending positions of ``Instances`` in the new list."""
    instances: list[CheckServiceNode]
    """The new and changed instances, or all of them."""


@route("GET", "/v1/lictor/health/service/{service}", acl="service:read", **_OPTIONS)
async def list_service_changes(request: Request) -> Ask[InstanceChanges] | Render[InstanceChanges]:
    """List the changes of a service's instances since an earlier response."""
    return await _changes(request, health.service_health(request, connect=False))


@route("GET", "/v1/lictor/health/connect/{service}", acl="service:read", **_OPTIONS)
async def list_connect_changes(request: Request) -> Ask[InstanceChanges] | Render[InstanceChanges]:
    """List the changes of a service's mesh-capable instances since an earlier response."""
    return await _changes(request, health.service_health(request, connect=True))


async def _changes(
    request: Request, plain: ServiceHealth
) -> Ask[InstanceChanges] | Render[InstanceChanges]:
    """Block until the list differs from the base, also if only the token's rights have changed."""
    context, read, expression = request.context, request.read_options, request.query.get("filter")
    server, clock = context.server, context.runtime.clock
    if request.config.discovery_max_stale:
        read = options.discovery(read, request.query, request.config.discovery_max_stale)
    question = Filtered(plain, expression) if expression else plain
    sent = _SentLists(request)
    until = deadline(read.wait, context.runtime)
    blocks_on_index = read.index and not request.query.get("since")
    while not (context.is_remote or blocks_on_index):
        mode = options.fresh_enough(read, server.last_contact).mode
        answer = await server.read(question, mode=mode, index=WATCH_INDEX)
        if (rows := _rows_of(answer)) is None:
            break
        if options.fresh_enough(read, server.last_contact).mode != mode == "stale":
            continue  # the server that answered is too far behind
        blocks = bool(read.index) and sent.is_base(rows) and clock.now() < until
        if blocks and not answer.live:
            break  # nothing would report its change
        if not blocks or not await is_invalidated(answer, clock, until=until):
            headers = index_headers(
                answer.index,
                known_leader=mode != "stale" or server.known_leader,
                last_contact=server.last_contact if mode == "stale" else 0.0,
                filtered=answer.filtered,
            )
            return Render(partial(sent.reply, answer, headers))
    return Ask(plain, sent.reply, cacheable=False)


def _rows_of(answer: Answer) -> RowList | None:
    """The rows of ``answer``. A short list may not be materialized, and gets them here."""
    if answer.rows is not None or answer.is_large or len(answer.value) > FEW_RECORDS:
        return answer.rows
    keys = [("", *order_of(each.node.name, each.service.id)) for each in answer.value]
    if keys != sorted(set(keys)):  # gateways follow the instances
        keys = [(f"{at:04}",) for at in range(len(keys))]
    rows = map(Row.of, keys, answer.value, strict=True)
    return RowList().updated({row.key: row for row in rows})


def _version(rows: RowList) -> str:
    return f"{rows.digest:016x}"


class _SentLists:
    """What the agent remembers of the lists that one request's token was sent: the rows' hashes."""

    def __init__(self, request: Request) -> None:
        tokens = request.context.tokens
        self._memory = request.context.sent_lists
        self._token = (request.sent_token or tokens.default) if tokens else ""
        self._since = request.query.get("since")
        self._path = request.path
        """A version counts only within its service, or another's owner could forge it."""
        base = (self._path, self._since)
        was_sent = self._memory.get((self._token, *base))
        self._base: Sequence[int] | None = self._memory.get(base) if was_sent else None

    def is_base(self, rows: RowList) -> bool:
        """Whether the caller has ``rows`` already."""
        return self._base is not None and _version(rows) == self._since

    def reply(
        self, answer: Answer, headers: dict[str, str] | None = None
    ) -> Reply[InstanceChanges]:
        """The response for ``answer``, which is remembered; also from a worker thread."""
        rows = _rows_of(answer)
        version = "" if rows is None else self._remember(rows)
        edit: Edit[int] = Edit((), ())
        if rows is None or self._base is None:
            base, instances = "", answer.body
        else:
            edit, listed = edit_between(self._base, self._hashes(rows), by_value=True), list(rows)
            encoded = (listed[position].json for position, _ in metered(edit.added))
            base, instances = self._since, b"[%b]" % b",".join(encoded)
        changes = {
            "Version": version,
            "Base": base,
            "Removed": edit.removed,
            "Added": [position for position, _ in edit.added],
            "Instances": msgspec.Raw(instances),
        }
        return Reply(200, msgspec.json.encode(changes), JSON, headers or {})

    def _hashes(self, rows: RowList) -> Sequence[int]:
        # the list's digest has set the hash of each row
        known = self._memory.get((self._path, _version(rows)))
        return known or array("Q", map(attrgetter("hashed"), rows))

    def _remember(self, rows: RowList) -> str:
        version, hashes = _version(rows), self._hashes(rows)
        size = ENTRY_BYTES + len(self._path)
        self._memory.put((self._path, version), hashes, size + 8 * len(hashes))
        self._memory.put((self._token, self._path, version), version, size + len(self._token))
        return version
