"""What the reader of a tap asks the leader for, and what it gets."""

from __future__ import annotations

from typing import Final, Literal, TypeAlias

from lictor.connect.records import Record
from lictor.connect.traffic.tap import DEFAULT_RATE, MAX_RATE, MAX_TEXT, TapFilter, TappedRequest

TAP_ROUTE: Final = "/v1/lictor/tap/{service}"

InstanceState: TypeAlias = Literal["attached", "waiting", "silent", "unsupported"]


class TapSpec(Record, frozen=True, kw_only=True):
    """A tap as its reader defines it."""

    id: str
    service: str
    instance: str = ""
    """Only the instances with this ID."""
    filter: TapFilter = TapFilter()
    rate: int = DEFAULT_RATE
    """The most records per second."""

    def error(self) -> str:
        """Why it is invalid; empty if it is valid."""
        if max(len(self.id), len(self.service), len(self.instance)) > MAX_TEXT:
            return f"a name must have at most {MAX_TEXT} characters"
        if not 1 <= self.rate <= MAX_RATE:
            return f"rate must be between 1 and {MAX_RATE}"
        return self.filter.error()


class TapInstance(Record, frozen=True, kw_only=True):
    """An instance of the tapped service, or of a terminating gateway in front of it."""

    node: str = ""
    """Its node, if the token may read it."""
    id: str
    """The instance's ID."""
    state: InstanceState
    """``attached`` if its requests are shown, ``waiting`` until its proxy's next report, ``silent``
    if that proxy does not respond, or ``unsupported``.
    """
    reason: str = ""
    """Why it is silent or unsupported."""


class TapPage(Record, frozen=True, kw_only=True):
    """What the leader has received for a tap since it was last read."""

    requests: tuple[TappedRequest, ...]
    matched: dict[str, int]
    """For each recent session of a proxy, the requests that have matched since it began."""
    instances: tuple[TapInstance, ...]
    omitted: int
    incomplete: bool = False
    """Whether a proxy may have served requests that ``matched`` lacks."""


class TapUpdate(Record, frozen=True, kw_only=True):
    """One line of a tap's stream."""

    requests: tuple[TappedRequest, ...] = ()
    """The requests that have ended since the last line."""
    dropped: int = 0
    """How many matching requests of attached instances were not sent, since the tap began."""
    instances: tuple[TapInstance, ...] | None = None
    """The service's instances, in the first line and after each change."""
    omitted: int = 0
    """How many more instances there are than one tap can follow."""
    interrupted: bool = False
    """Whether the servers have lost the tap for a while, so that ``Dropped`` may be too low."""
    incomplete: bool = False
    """Whether a proxy has had to attach again, or Envoy may have discarded access log entries, so
    that ``Dropped`` may be too low.
    """
    outgoing: bool = False
    """Whether the stream has the requests that the service makes."""
    warning: str = ""
    """Why the servers cannot be read at present. The agent keeps trying."""
    error: str = ""
    """Why the tap has ended. This is the last line."""
