"""``/v1/lictor/stream``: changes of keys and services as server-sent events.

The stream is a series of blocking queries, each made when the client has read the last. It holds
no queue: the history is its buffer, and an index is all that a client needs to resume.
"""

from __future__ import annotations

from typing import Annotated, Final

from msgspec.structs import replace

from lictor.registry.compat.encoding import encode_json
from lictor.registry.errors import Gone, NoLeader, Overloaded, RegistryError, Unavailable
from lictor.registry.http.routing.errors import bad_request, status_of
from lictor.registry.http.routing.outcomes import Stream
from lictor.registry.http.routing.past import moment
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.limits.budget import metered
from lictor.registry.model.history import ChangePage
from lictor.registry.model.questions.history import ReadChanges
from lictor.registry.queries.answer import Answer

MAX_SELECTORS: Final = 64

HEARTBEAT_INTERVAL: Final = 5.0
"""Seconds. Each quiet period also moves the position forward, ahead of eviction."""
RETRY_INTERVAL: Final = 0.5
WRITE_TIMEOUT: Final = 15.0
"""Seconds for which a client may read nothing, while data waits, before it is disconnected."""

EVENT_STREAM: Final = "text/event-stream"
HEARTBEAT: Final = b":\n\n"

route = RouteTable(
    "lictor",
    {
        "kv": ("string", "Stream the keys below this prefix; may be repeated."),
        "service": ("string", "Stream the changes of this service; may be repeated."),
        "after": ("string", "Start after this index. The header `Last-Event-ID` overrides it."),
    },
)


@route(
    "GET",
    "/v1/lictor/stream",
    acl="key:read,service:read",
    since="lictor",
    endless=True,
    query=("kv", "service", "after"),
)
async def stream_changes(request: Request) -> Stream[Annotated[bytes, EVENT_STREAM]]:
    """Stream the changes below ``?kv`` and of ``?service`` after the index ``?after``."""
    prefixes, services = request.query.all("kv"), request.query.all("service")
    if not 0 < len(prefixes) + len(services) <= MAX_SELECTORS or "" in services:
        raise bad_request(f"Must provide 1 to {MAX_SELECTORS} of ?kv=PREFIX and ?service=NAME")
    after = None
    if text := request.headers.get("Last-Event-ID") or request.query.get("after"):
        after, time = moment(text, "after")
        if time:
            raise bad_request("Invalid after: it must be an index")
    question = ReadChanges(tuple(sorted(set(prefixes))), tuple(sorted(set(services))), after)
    events = _Events(request, question, await request.server.read(question))
    headers = {"Cache-Control": "no-store", "X-Accel-Buffering": "no"}
    return Stream(events, EVENT_STREAM, headers, write_timeout=WRITE_TIMEOUT)


class _Events:
    """The body of one stream. ``first`` was read before the status was sent."""

    def __init__(self, request: Request, question: ReadChanges, first: Answer) -> None:
        self._request = request
        self._secret = request.secret
        self._question = question
        self._first: Answer | None = first
        self._ended = False

    async def next(self) -> bytes:
        if self._ended:
            return b""
        answer, self._first = self._first, None
        try:
            answer = answer or await self._read_while_valid()
            if answer is None:
                return HEARTBEAT
            through, encoded = (
                await self._request.offload(_encode, answer) if answer.is_large else _encode(answer)
            )
        except RegistryError as error:
            self._ended = True
            oldest = {"OldestIndex": error.oldest} if isinstance(error, Gone) else {}
            failure = {"Status": status_of(error), "Code": error.code.value, "Error": str(error)}
            data = encode_json(failure | oldest)
            return b"event: error\ndata: %b\n\n" % data
        question = self._question
        attempt = 0 if through > (question.after or 0) else question.attempt + 1
        self._question = replace(question, after=max(through, question.after or 0), attempt=attempt)
        return encoded or b"id: %d\n%b" % (self._question.after or 0, HEARTBEAT)

    async def _read_while_valid(self) -> Answer | None:
        acls, secret = self._request.context.acl_cache, self._secret
        if acls is None:
            return await self._read()
        acls.refuse_ended(secret)
        acls.follow(secret)
        return await acls.while_valid(secret, self._read)

    async def _read(self) -> Answer | None:
        """The next changes; ``None`` while the servers cannot answer."""
        question, request = self._question, self._request
        try:
            return await request.server.read(
                question, index=question.after or 1, wait=HEARTBEAT_INTERVAL
            )
        except NoLeader, Unavailable, Overloaded:
            await request.context.runtime.clock.sleep(RETRY_INTERVAL)
            return None

    async def close(self) -> None:
        """Do nothing: between two reads a stream holds no resource."""


def _encode(answer: Answer) -> tuple[int, bytes]:
    page: ChangePage = answer.value
    events = (b"id: %d\ndata: %b\n\n" % (e.index, encode_json(e)) for e in metered(page.events))
    return page.through, b"".join(events)
