"""``lictor connect tap``: the live requests of a service."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Generator, Mapping, Sequence
from contextlib import closing, suppress
from math import inf
from time import monotonic, sleep  # noqa: TID251 - a command has no Runtime
from typing import Final

import msgspec

from lictor.cli.api.protocols import echo_advice, protocols_around
from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command
from lictor.cli.console.flags import BOOL, DURATION, TEXT, UINT, flag
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.core.response import decode
from lictor.client.errors import AgentError, NotFound
from lictor.client.http.blocking import HTTPClient
from lictor.connect.traffic.results import grpc_status_name
from lictor.connect.traffic.tap import DEFAULT_RATE, MAX_RATE, TappedRequest
from lictor.plurals import counted
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.process.signals import until_interrupted
from lictor.process.terminal import echo, echo_styled
from lictor.registry.compat import durations
from lictor.registry.compat.strconv import quoted
from lictor.registry.model.tap import TAP_ROUTE, TapInstance, TapUpdate
from lictor.runtime.escaping import escape

SILENCE_TIMEOUT: Final = 30.0
"""Seconds. The agent sends a line about twice a second."""
RECONNECT_INTERVAL: Final = 1.0
RECONNECT_TIMEOUT: Final = 60.0
"""Seconds for which a stream that has broken off is tried again."""
ATTACH_TIMEOUT: Final = 15.0
"""Seconds after which ``-duration`` begins even if new instances are still waiting."""
DROPS_INTERVAL: Final = 5.0
"""Seconds between two notices of dropped requests."""
INCOMPLETE: Final = (
    "Warning: more requests may be missing than are counted. A proxy or its agent has restarted,"
    " an Envoy's token was deleted, or Envoy logs faster than its agent reads."
)
MAX_NAMED: Final = 5
COLORS: Final = {"failed": "red", "denied": "yellow"}
HEADER: Final = ("Time (UTC)", "Source", "Instance", "Status", "Duration", "Request")


@command(
    "tap", usage="[options] SERVICE", max_args=1, http=Http.SERVER, summary="Show live requests"
)
@flag("-outgoing", BOOL, "Show the requests that SERVICE makes.")
@flag("-source", TEXT, "Only requests from this service.")
@flag("-destination", TEXT, "At a gateway or with -outgoing, only requests to this service.")
@flag("-instance", TEXT, "Only the instances with this ID.")
@flag("-method", TEXT, "Only this HTTP method.")
@flag("-path", TEXT, "Only paths with this prefix.")
@flag("-status", TEXT, "Only this HTTP status, such as 404, or class, such as 5xx.")
@flag("-outcome", TEXT, "Only requests that were ok, failed or denied.")
@flag("-route", TEXT, "Only the route with this label.")
@flag("-min-duration", DURATION, "Only requests that took at least this long.")
@flag("-rate", UINT, f"The most requests per second, up to {MAX_RATE}.", default=DEFAULT_RATE)
@flag("-count", UINT, "Stop after this many requests.")
@flag("-duration", DURATION, "Stop this long after the instances have attached.")
@format_flag
def tap(
    agent: HTTPClient,
    args: tuple[str, ...],
    format: str,
    outgoing: bool,
    rate: int,
    count: int | None,
    duration: float | None,
    min_duration: float | None,
    **filters: str | None,
) -> None:
    """Shows the requests that the instances of SERVICE receive, until Ctrl-C.

    -outgoing shows the requests that they make, including those that reach no
    instance. A job receives nothing, so it needs no flag.

    It needs service:write, and is audited. It never shows bodies, queries or any
    header but the trace ID. Requests go to stdout, one per line. Notices, such as
    the number of dropped requests, go to stderr.

    $ lictor connect tap -source=web -status=5xx api
    $ lictor connect tap -outgoing -outcome=failed web
    """
    if not args or not args[0]:
        raise Failure("Error: give the name of the service to tap")
    if count == 0 or (duration is not None and duration <= 0):
        raise Failure("Error: -count and -duration must be positive")
    printer = Printer(args[0], as_json=wants_json(format), count=count)
    shortest = durations.format(min_duration) if min_duration else None
    query = filters | {"rate": str(rate), "min-duration": shortest}
    echo_advice(protocols_around(agent, args[0]), "" if outgoing else args[0])
    began = monotonic() + ATTACH_TIMEOUT
    try:
        with (
            until_interrupted(),
            error_prefix("Error tapping the service"),
            closing(_in_direction(agent, args[0], query, outgoing=outgoing)) as updates,
        ):
            for update in updates:
                printer.show(update, now=(now := monotonic()))
                began = began if printer.is_waiting else min(began, now)
                if printer.shown == count or now >= began + (duration or inf):
                    break
            if not printer.was_attached:
                raise Failure("Error: no instance attached to the tap")
    finally:
        printer.summarize()


def _in_direction(
    agent: HTTPClient, service: str, query: Mapping[str, str | None], *, outgoing: bool
) -> Generator[TapUpdate]:
    """:func:`_updates` in one direction. A service without instances may still have jobs."""
    if not outgoing:
        with suppress(NotFound):
            yield from _updates(agent, service, query)
    with closing(_updates(agent, service, {**query, "outgoing": "true"})) as updates:
        for number, update in enumerate(updates):
            if not (outgoing or number):
                echo("It has no instance that receives requests. Showing its own calls.", err=True)
            yield update


def _updates(
    agent: HTTPClient, service: str, query: Mapping[str, str | None]
) -> Generator[TapUpdate]:
    """The lines of the stream. It is opened again if it breaks, or ends with a replaced token."""
    path, deadline = TAP_ROUTE.format(service=service), None
    update = TapUpdate()
    while True:
        before, token, has_begun = update, agent.credentials.token(), False
        problem = "the agent has closed the stream"
        try:
            with agent.open("GET", path, dict(query), timeout=SILENCE_TIMEOUT) as stream:
                while (line := stream.readline()).endswith(b"\n"):
                    update, has_begun = decode(line, TapUpdate), True
                    if before.interrupted:
                        dropped = before.dropped + update.dropped
                        update = msgspec.structs.replace(update, dropped=dropped, interrupted=True)
                    yield update
        except AgentError as error:
            # the instances of an agent that has left are missing until it has joined again
            may_pass = error.is_transient or isinstance(error, NotFound)
            if not (may_pass and (has_begun or before.interrupted)):
                raise
            problem = str(error)
        if update.error and token == agent.credentials.token():
            raise AgentError(update.error)
        if has_begun:
            deadline = monotonic() + RECONNECT_TIMEOUT
        if deadline is None or monotonic() >= deadline:
            raise AgentError(problem)
        update = TapUpdate(
            dropped=update.dropped, interrupted=True, warning=update.error or problem
        )
        yield update
        sleep(RECONNECT_INTERVAL)


class Printer:
    """Prints the requests of a stream, and a notice for each change of its status."""

    def __init__(self, service: str, *, as_json: bool, count: int | None) -> None:
        self.shown = 0
        self.is_waiting = True
        self.was_attached = False
        self._has_silent = False
        self._service = service
        self._as_json = as_json
        self._count = count
        self._last: TapUpdate | None = None
        self._notices: list[str] = []
        self._noted_drops, self._drops_due = 0, -inf
        self._widths = [12, 10, 10, 10, 9]

    def show(self, update: TapUpdate, *, now: float) -> None:
        """Print one line of the stream."""
        last, self._last = self._last or TapUpdate(), update
        if update.instances is not None:
            self._show_instances(update.instances, update.omitted)
        if update.warning and update.warning != last.warning:
            echo(f"Warning: {update.warning}. Retrying.", err=True)
            self._notices = []  # their repetition shows that the tap is back
        if update.incomplete and not last.incomplete:
            echo(INCOMPLETE, err=True)
        for request in update.requests[: self._count and self._count - self.shown]:
            self._show_request(request)
            self.shown += 1
        if update.dropped > self._noted_drops and now >= self._drops_due:
            self._noted_drops, self._drops_due = update.dropped, now + DROPS_INTERVAL
            dropped = counted(update.dropped, "request")
            echo(f"Warning: {dropped} dropped so far. Under load, filter or raise -rate.", err=True)

    def summarize(self) -> None:
        """Print the totals, if the stream had begun."""
        if (last := self._last) is not None:
            gap = " More may be missing." if last.incomplete or self._has_silent else ""
            if last.interrupted:
                gap = " The tap was interrupted, so more may be missing."
            echo(f"{counted(self.shown, 'request')} shown, {last.dropped} dropped.{gap}", err=True)
            if self.was_attached and not (self.shown or last.outgoing):
                echo("To see calls that never arrive, tap their caller with -outgoing.", err=True)

    def _show_instances(self, instances: Sequence[TapInstance], omitted: int) -> None:
        states = [each.state for each in instances]
        self.is_waiting = "waiting" in states
        self._has_silent = "silent" in states
        self.was_attached |= "attached" in states
        self._widths[2] = max([self._widths[2], *(len(each.id) for each in instances)])
        total = counted(len(instances) + omitted, "instance")
        waiting = " Proxies attach within five seconds." if self.is_waiting else ""
        notices = [f"Attached to {states.count('attached')} of {total}.{waiting}"]
        missing = defaultdict(list)
        for each in instances:
            if each.reason:
                missing[each.reason].append(f"{each.id} on {each.node}" if each.node else each.id)
        for reason, names in missing.items():
            more = f" and {len(names) - MAX_NAMED} more" if names[MAX_NAMED:] else ""
            notices.append(f"Not tapped: {', '.join(names[:MAX_NAMED])}{more}: {reason}.")
        if omitted:
            notices.append(f"A tap follows {len(instances)} instances. Choose one with -instance.")
        for notice in notices:
            if notice not in self._notices:
                echo(notice, err=True)
        self._notices = notices

    def _show_request(self, request: TappedRequest) -> None:
        self.was_attached = True
        if self._as_json:
            echo(to_json(msgspec.to_builtins(request), indent=None))
            return
        cells = [escape(cell) for cell in _cells(request, self._service)]
        self._widths = list(map(max, self._widths, map(len, cells), strict=False))
        if not self.shown:
            echo_styled(self._line(HEADER), bold=True)
        echo_styled(self._line(cells), color=COLORS.get(request.outcome))

    def _line(self, cells: Sequence[str]) -> str:
        return "  ".join([*map(str.ljust, cells, self._widths, strict=False), cells[-1]])


def _cells(request: TappedRequest, service: str) -> tuple[str, ...]:
    """A path has no spaces here, and a label is quoted, so neither can pose as another field."""
    grpc = request.grpc_status
    code = str(request.status or "") if grpc is None else grpc_status_name(grpc)
    outcome = "" if code and request.outcome == "ok" else request.outcome
    path = "".join(f"\\u{ord(char):04x}" if char.isspace() else char for char in request.path)
    labels = {
        "to": "" if request.destination == service else request.destination,
        "target": request.target,
        "version": request.version,
        "subset": "" if request.version else request.subset,
        "reason": request.reason,
        "route": request.route,
        "intention": request.intention,
        "trace": request.trace_id,
    }
    details = [f"{name}={quoted(text)}" for name, text in labels.items() if text]
    return (
        request.time[11:23],
        request.source or "-",
        request.instance,
        f"{code} {outcome}".strip(),
        f"{request.duration * 1000:.1f}ms",
        "  ".join([f"{request.method or request.protocol} {path}".strip(), *details]),
    )
