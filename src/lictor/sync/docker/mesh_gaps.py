"""Finds the labelled containers whose ports no sidecar has closed."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Final, NamedTuple

from lictor.connect.intentions.gaps import Gap
from lictor.connect.units.model import CLOSED, LOG_TIME
from lictor.shell import command_line

from .containers import Container
from .engine import Engine
from .mesh_plan import SUFFIX, gap_of

CLOSE_TIME: Final = 8.0
"""Seconds that a sidecar has to close a container's ports, before they are reported as open."""


class _Open(NamedTuple):
    since: float
    cause: str = ""


class Gaps:
    """Finds the containers whose ports are still open, by reading their sidecars' logs.

    ``wall`` gives the seconds since the Unix epoch.
    """

    def __init__(self, engine: Engine, wall: Callable[[], float]) -> None:
        self._engine, self._wall = engine, wall
        self._states: dict[tuple[str, ...], _Open | None] = {}
        """For each start of a container, since when and why it is open; ``None`` once closed."""
        self._unclaimed_since: dict[str, float] = {}

    def of(
        self,
        containers: Iterable[Container],
        sidecars: Mapping[str, Container],
        errors: Mapping[str, str],
    ) -> list[Gap]:
        """Report each of ``containers`` whose sidecar has failed to close its ports in time.

        ``sidecars`` has the running sidecars, and ``errors`` the reasons why others did not start.
        The keys of both are the sidecars' names.
        """
        now, gaps, states = self._wall(), [], {}
        for each in containers:
            name, start = each.name + SUFFIX, (each.id, *each.endpoints)
            state = states[start] = self._states.get(start, _Open(now))
            output = self._output(sidecars[name], now) if state and name in sidecars else ""
            if state is None or CLOSED in output:
                states[start] = None
                continue
            cause = errors.get(name) or output.strip().rpartition("\n")[2][:300] or state.cause
            states[start] = _Open(state.since, cause)
            if cause or now > state.since + CLOSE_TIME:
                logs = command_line("docker logs {}", name)
                unseen = f"its sidecar has not closed the ports: see `{logs}`"
                ended = "its sidecar keeps ending: check that the sidecars' image is Lictor's"
                gaps.append(gap_of(each, cause or (unseen if name in sidecars else ended)))
        self._states = states
        return gaps

    def unclaimed(self, containers: Iterable[Container]) -> list[Gap]:
        """Report the ``containers`` of other projects to which no sync has given a sidecar."""
        now, listed = self._wall(), {it.id: it for it in containers}
        since = self._unclaimed_since = {it: self._unclaimed_since.get(it, now) for it in listed}
        cause = "it is outside this sync's project, and no other sync has given it a sidecar"
        return [gap_of(listed[id_], cause) for id_, at in since.items() if now > at + CLOSE_TIME]

    def _output(self, sidecar: Container, now: float) -> str:
        """Read a sidecar's log; return :data:`CLOSED` instead if Docker keeps no log for it.

        That line is also returned for a sidecar older than twice :data:`LOG_TIME`, because a
        sidecar that lives so long must have closed the ports.
        """
        if now > sidecar.created + 2 * LOG_TIME:
            return CLOSED
        log = self._engine.log(sidecar.id)
        return CLOSED if log is None else log
