"""Finds the labelled containers whose ports no sidecar has closed."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Final, NamedTuple

from lictor.connect.intentions.gaps import Gap
from lictor.shell import command_line

from .containers import Container
from .engine import Engine
from .mesh_plan import SUFFIX, gap_of
from .sidecar_settings import CLOSED, LOG_TIME

CLOSE_TIME: Final = 8.0
"""Seconds that a sidecar has to close the ports."""


class _Open(NamedTuple):
    since: float
    cause: str = ""


class Gaps:
    """Reads the sidecars' logs. ``wall`` gives the seconds since the Unix epoch."""

    def __init__(self, engine: Engine, wall: Callable[[], float]) -> None:
        self._engine, self._wall = engine, wall
        self._states: dict[tuple[str, ...], _Open | None] = {}
        """The state of each start of a container; ``None`` once its ports are closed for good."""
        self._unclaimed_since: dict[str, float] = {}

    def of(
        self,
        containers: Iterable[Container],
        sidecars: Mapping[str, Container],
        errors: Mapping[str, str],
    ) -> list[Gap]:
        """The gaps of those ``containers`` whose ports are still open.

        The running ``sidecars``, and the ``errors`` that stop one, are by sidecar name.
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
        """The gaps of ``containers``, which are left to another sync and have no sidecar."""
        now, listed = self._wall(), {it.id: it for it in containers}
        since = self._unclaimed_since = {it: self._unclaimed_since.get(it, now) for it in listed}
        cause = "it is outside this sync's project, and no other sync has given it a sidecar"
        return [gap_of(listed[id_], cause) for id_, at in since.items() if now > at + CLOSE_TIME]

    def _output(self, sidecar: Container, now: float) -> str:
        """The sidecar's log. One that outlives :data:`LOG_TIME` must have closed the ports."""
        if now > sidecar.created + 2 * LOG_TIME:
            return CLOSED
        log = self._engine.log(sidecar.id)
        return CLOSED if log is None else log
