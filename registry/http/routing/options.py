"""Query options: consistency mode, blocking query parameters, caching and datacenter.

The parsers raise a 400 :class:`~.errors.StatusError` for options that are malformed or in conflict.
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from typing import Final

import msgspec

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.agent.cache import CacheControl
from lictor.registry.compat import durations, unsupported
from lictor.registry.compat.url import BadNumber, Query, parse_uint
from lictor.registry.errors import Refused
from lictor.registry.limits import input_limits
from lictor.registry.model.questions.base import Mode

from .errors import StatusError, bad_request
from .interfaces import HTTPConfig

NAMESPACE_REFUSED: Final = f"remove ?ns: {unsupported.NAMESPACES.reason}"
NAMESPACE_HEADER_REFUSED: Final = f"remove X-Consul-Namespace: {unsupported.NAMESPACES.reason}"


class UnknownDatacenter(Refused):
    """There is no path to the requested datacenter."""

    code = ErrorCode.DATACENTER_UNREACHABLE


class ReadOptions(msgspec.Struct, frozen=True):
    """The options of a read. Durations are in seconds."""

    mode: Mode = "default"
    index: int = 0
    wait: float = 0.0
    cached: bool = False
    max_stale: float = 0.0
    terms: CacheControl = CacheControl()
    """The acceptable age of a cached result, from ``Cache-Control``."""

    @property
    def effective(self) -> str:
        """The value of ``X-Consul-Effective-Consistency``."""
        return "leader" if self.mode == "default" else self.mode

    @property
    def plain(self) -> bool:
        """Whether the result depends on the state alone: no blocking, no leader confirmation."""
        return not (self.index or self.max_stale or self.cached or self.mode == "consistent")


DEFAULT: Final = ReadOptions()

_PARAMETERS: Final = frozenset({"stale", "consistent", "max_stale", "cached", "wait", "index"})
"""Those that :class:`ReadOptions` is made from."""


def read_options(query: Query, headers: Mapping[str, str]) -> ReadOptions:
    """Parse the read options from ``query`` and the ``Cache-Control`` header."""
    if _PARAMETERS.isdisjoint(query.names) and not headers.get("Cache-Control"):
        return DEFAULT
    mode, max_stale, cached = consistency(query, headers)
    cache_control = headers.get("Cache-Control")
    terms = _terms(cache_control) if cache_control else CacheControl()
    wait, index = waiting(query)
    return ReadOptions(
        mode=mode, index=index, wait=wait, cached=cached, max_stale=max_stale, terms=terms
    )


def bounded(read: ReadOptions, config: HTTPConfig) -> ReadOptions:
    """Apply the configured default and maximum wait time to the blocking query ``read``."""
    wait = bounded_wait(read.wait, config)
    return read if wait == read.wait else msgspec.structs.replace(read, wait=wait)


def bounded_wait(wait: float, config: HTTPConfig) -> float:
    """The seconds to block for a ``?wait``, which is 0 if there is none."""
    return min(wait if wait > 0 else config.default_query_time, config.max_query_time)


def consistency(query: Query, headers: Mapping[str, str]) -> tuple[Mode, float, bool]:
    """Parse the consistency mode, the maximum staleness in seconds, and ``?cached``."""
    mode, max_stale = _consistency(query)
    cached = "cached" in query
    if cached and mode == "consistent":
        raise bad_request("?cached and ?consistent exclude each other; keep one")
    cache_control = headers.get("Cache-Control")
    if cache_control:
        _terms(cache_control)
    return mode, max_stale, cached


def waiting(query: Query) -> tuple[float, int]:
    """Parse ``?wait`` (in seconds) and ``?index``."""
    wait = 0.0
    if text := query.get("wait"):
        input_limits.NAME.check(len(text), "wait")
        try:
            wait = durations.parse(text)
        except durations.InvalidDuration as error:
            raise bad_request(f"?wait: {error}") from error
    index = 0
    if text := query.get("index"):
        try:
            index = parse_uint(text)
        except BadNumber as error:
            raise bad_request(f"?index: {error}") from error
    return wait, index


def _consistency(query: Query) -> tuple[Mode, float]:
    max_stale = 0.0
    if text := query.get("max_stale"):
        input_limits.NAME.check(len(text), "max_stale")
        try:
            max_stale = durations.parse(text)
        except durations.InvalidDuration as error:
            raise bad_request(f"?max_stale: {error}") from error
    stale = "stale" in query or max_stale > 0
    if "consistent" not in query:
        return ("stale" if stale else "default"), max_stale
    if stale:
        raise bad_request("?stale and ?consistent exclude each other; keep one")
    return "consistent", max_stale


def discovery(read: ReadOptions, query: Query, max_stale: float) -> ReadOptions:
    """Apply ``discovery_max_stale`` to ``read``."""
    if query.any("stale", "consistent", "leader", "cached", "max_stale"):
        return read
    return msgspec.structs.replace(read, mode="stale", max_stale=max_stale)


def fresh_enough(read: ReadOptions, last_contact: float) -> ReadOptions:
    """Send a stale ``read`` to the leader if ``last_contact`` exceeds its maximum staleness."""
    if read.max_stale and last_contact > read.max_stale:
        return msgspec.structs.replace(read, mode="default")
    return read


def _terms(header: str) -> CacheControl:
    """Parse a ``Cache-Control`` header: comma-separated directives; unknown ones are ignored."""
    input_limits.CACHE_DIRECTIVES.check(header.count(",") + 1)
    max_age: float | None = None
    stale_if_error = 0.0
    must_revalidate = False
    for part in header.lower().split(","):
        name, equals, value = part.strip().partition("=")
        if name == "must-revalidate":
            must_revalidate = True
        elif equals and name in {"max-age", "stale-if-error"}:
            if not _is_whole(value):
                raise StatusError(400, f"Cache-Control: {name} needs a whole number of seconds")
            if name == "max-age":
                max_age = float(value)
            else:
                stale_if_error = float(value)
    return CacheControl(max_age, must_revalidate, stale_if_error)


def _is_whole(text: str) -> bool:
    digits = text[1:] if text[:1] in {"-", "+"} else text
    return digits.isascii() and digits.isdigit() and len(digits) <= 18


def node_meta(query: Query) -> tuple[tuple[str, str], ...]:
    """The ``?node-meta`` filters as pairs; a bare ``key`` matches an empty value."""
    if "node-meta" not in query.names:
        return ()
    pairs = dict(_pair(text) for text in query.all("node-meta"))
    return tuple(sorted(pairs.items()))


def _pair(text: str) -> tuple[str, str]:
    key, _, value = text.partition(":")
    return key, value


def check_datacenter(query: Query, datacenter: str) -> None:
    """Raise :class:`UnknownDatacenter` if the query names another datacenter."""
    requested = query.get("dc") or query.get("datacenter")
    if requested and requested != datacenter:
        raise UnknownDatacenter(phrases.NO_PATH)


def refuse_namespace(query: Query, headers: Mapping[str, str]) -> None:
    """Reject with 400 a request that names a namespace, which is a Consul Enterprise feature."""
    named = headers.get("X-Consul-Namespace")
    if named and unsupported.NAMESPACES.is_requested(named):
        raise bad_request(NAMESPACE_HEADER_REFUSED)
    if "ns" in query.names and unsupported.NAMESPACES.is_requested(query.get("ns")):
        raise bad_request(NAMESPACE_REFUSED)


def refuse_unsupported(query: Query, headers: Mapping[str, str], own: Container[str]) -> None:
    """Reject with 400 a request that names a peer, a partition or a sameness group.

    The route gives the parameters in ``own`` a meaning of its own.
    """
    named = headers.get("X-Consul-Partition")
    if named and unsupported.PARTITIONS.is_requested(named):
        reason = unsupported.PARTITIONS.reason
        raise bad_request(f"remove X-Consul-Partition: {reason}")
    if unsupported.PARAMETERS.keys().isdisjoint(query.names):
        return
    for name, feature in unsupported.PARAMETERS.items():
        if name == "ns" or name not in query or name in own:
            continue  # a namespace is for refuse_namespace(), whose place depends on the route
        if feature.is_requested(query.all(name)):
            raise bad_request(f"remove ?{name}: {feature.reason}")
