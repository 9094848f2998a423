"""The agent API as a proxy uses it: HTTP requests and blocking queries.

The caller supplies the HTTP client; this package imports none.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from random import Random
from typing import Final, NamedTuple, Protocol, TypeAlias, runtime_checkable

import msgspec

from lictor import phrases
from lictor.connect.errors import ConnectError
from lictor.error_classifier import code_of_response
from lictor.error_codes import ErrorCode
from lictor.runtime.backoff import Backoff
from lictor.runtime.interfaces import Clock

Query: TypeAlias = Mapping[str, str]

WAIT: Final = 60.0
"""The ``wait`` of a blocking query, in seconds."""
GRACE: Final = 10.0
"""Seconds added to the timeout: the agent adds up to a sixteenth of jitter."""
MAX_RESPONSE: Final = 64 << 20
"""Bytes."""
FORBIDDEN: Final = 403
NOT_FOUND: Final = 404
FILTERED: Final = "x-consul-results-filtered-by-acls"
LAST_KNOWN: Final = "x-lictor-last-known"
DEFAULT_POLICY: Final = "x-lictor-default-intention-policy"
KEEP_LAST_KNOWN: Final[Query] = {"last-known": "keep"}
ALLOW_LAST_KNOWN: Final[Query] = {"last-known": "allow"}
"""Both make the agent keep the result. With the second, it returns that during an outage."""
POLL_INTERVAL: Final = 1.0
"""Seconds between requests that cannot block."""
MIN_BACKOFF: Final = 0.25
MAX_BACKOFF: Final = 3.0
"""Maximum retry backoff in seconds; it doubles from ``MIN_BACKOFF``."""


class AgentFailure(ConnectError):
    """A request to the agent failed; the message is meant for a log line."""

    code = ErrorCode.FAILED


class AgentUnreachable(AgentFailure):
    """The agent did not respond; retrying succeeds once it is back."""


class AgentRefusal(AgentFailure):
    """The agent returned an error status, such as permission denied, not found or no leader."""

    def __init__(
        self, status: int, body: str, index: str = "", *, code: ErrorCode | None = None
    ) -> None:
        super().__init__(f"{phrases.UNEXPECTED_STATUS} {status} ({body.strip()[:500]})")
        self.status = status
        self.code = code or code_of_response(status, body, {})
        self.index = index
        """As in :class:`Reply`."""


class DatacenterUnreachable(AgentRefusal):
    """The servers know no live server of the datacenter that a watch names."""


class Reply(msgspec.Struct, frozen=True):
    """A response with status 200."""

    body: bytes
    index: str = ""
    """``X-Consul-Index``; empty if absent."""
    content_hash: str = ""
    """``X-Consul-ContentHash``, the equivalent for agent-local data."""
    is_filtered: bool = False
    """Whether ACLs have removed results."""
    is_tapped: bool = False
    """In the response to a proxy's report, whether a tap is waiting for that proxy."""
    age: float | None = None
    """Seconds, if this is the agent's last known answer and no server has confirmed it."""
    default_policy: str = ""
    """Sent with intentions: ``allow`` or ``deny``. Consul and Lictor 0.6.0 omit it."""

    def decode[T](self, shape: type[T]) -> T:
        """Decode the body as ``shape``.

        Raises:
            AgentFailure: it does not match.
        """
        try:
            return msgspec.json.decode(self.body, type=shape)
        except ValueError as error:
            raise AgentFailure(f"Unexpected answer: {error}") from error


def age_of(header: str) -> float | None:
    """:attr:`Reply.age`, from the value of the header ``LAST_KNOWN``."""
    return int(header) / 1000 if header.isdecimal() else None


class Agent(Protocol):
    """An agent client that uses the proxy's token."""

    async def request(
        self, method: str, path: str, query: Query, *, body: bytes = b"", timeout: float
    ) -> Reply:
        """Send one request; ``path`` is unescaped. The response size is bounded.

        Raises:
            AgentUnreachable: no response within ``timeout`` seconds.
            AgentRefusal: the status was not 200.
        """


class Credential(NamedTuple):
    """What a client presents to its agent. It is only compared, and never logged."""

    token: str = ""
    tls: object = None
    """The TLS context, which is replaced when one of its files is."""


@runtime_checkable
class Authenticated(Protocol):
    """An agent client whose credential can be replaced."""

    def credential(self) -> Credential:
        """The credential of the next request."""


def credential_of(agent: Agent) -> Credential:
    """The credential of ``agent``; an empty one if it never changes."""
    return agent.credential() if isinstance(agent, Authenticated) else Credential()


class Question(msgspec.Struct, frozen=True):
    """An API resource to watch."""

    path: str
    query: tuple[tuple[str, str], ...] = ()
    by_hash: bool = False
    """Whether it blocks on a content hash instead of an index."""
    every: float = 0.0
    """Polling interval in seconds; 0 for a blocking query."""
    optional: bool = False
    """Whether a 404 counts as ``{}``."""


async def watch(
    agent: Agent,
    clock: Clock,
    rng: Random,
    question: Question,
    on_reply: Callable[[Reply], None],
    failed: Callable[[AgentFailure], None],
    *,
    pause: Callable[[float], Awaitable[None]] | None = None,
    is_first: bool = True,
) -> None:
    """Call ``on_reply`` with each new response, and ``failed`` with each error, until cancelled.

    ``on_reply`` may raise AgentFailure for an invalid response. ``pause`` replaces the sleep
    between an error and the next attempt. The agent's last known answer is accepted only as the
    first response of the first watch: what the caller already has may be newer.
    """
    since, backoff = "", Backoff(MIN_BACKOFF, MAX_BACKOFF)
    while True:
        try:
            reply = await _ask(agent, question, since, is_first=is_first)
            on_reply(reply)
        except AgentFailure as failure:
            failed(failure)
            since = ""
            await (pause or clock.sleep)(backoff.next() * (0.5 + rng.random()))
            continue
        backoff.reset()
        is_first = False
        if reply.age is not None:
            continue  # without an index, so that it is confirmed as soon as possible
        before, since = since, _where(question, reply)
        if not since or question.every:
            await clock.sleep(question.every or POLL_INTERVAL)
        elif not question.by_hash and before and int(since) < int(before):
            since = ""  # the index went backwards: reset the blocking query


async def _ask(agent: Agent, question: Question, since: str, *, is_first: bool) -> Reply:
    query = _query_parameters(question, since)
    if not question.by_hash:
        query |= ALLOW_LAST_KNOWN if is_first else KEEP_LAST_KNOWN
    try:
        return await agent.request("GET", question.path, query, timeout=WAIT * 17 / 16 + GRACE)
    except AgentRefusal as refusal:
        # Consul 1.8 does not know the newer kinds of config entries
        missing = refusal.status == NOT_FOUND or refusal.code is ErrorCode.UNKNOWN_ENTRY_KIND
        if question.optional and missing:
            return Reply(b"{}", refusal.index)
        if refusal.code is ErrorCode.DATACENTER_UNREACHABLE:
            raise DatacenterUnreachable(
                refusal.status, phrases.NO_PATH, code=refusal.code
            ) from refusal
        raise


def _query_parameters(question: Question, since: str) -> dict[str, str]:
    query = dict(question.query)
    if question.every:
        return query
    if since:
        query["wait"] = f"{WAIT:.0f}s"
    if question.by_hash:
        return query | ({"hash": since} if since else {})
    return query | {"index": since or "0"}


def _where(question: Question, reply: Reply) -> str:
    if question.by_hash:
        return reply.content_hash
    return reply.index if reply.index.isdecimal() and int(reply.index) > 0 else ""
