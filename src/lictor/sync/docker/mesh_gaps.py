"""What the parent's answer means for each container: a gap, a problem or neither. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from lictor.connect.intentions.gaps import SYNC, Gap
from lictor.connect.units.control import Status
from lictor.sync.errors import Problem

from .containers import Container
from .mesh_plan import Plan

EXIT_TIME: Final = 1.5
"""Seconds before an open unit is reported. A container that has just exited cannot be entered."""
CLOSE_TIME: Final = 8.0
"""Seconds that another Lictor has to close a container's ports."""


class Gaps:
    """Finds the labelled containers whose ports have stayed open."""

    def __init__(self) -> None:
        self._open_since: dict[tuple[str, ...], float] = {}
        """Since when each container is open. The key has its endpoints, which a start changes."""

    def of(
        self, plan: Plan, status: Status, has_sidecar: Callable[[Container], bool], *, now: float
    ) -> tuple[list[Gap], list[Gap]]:
        """The gaps of this sync's containers, and of those that it leaves to another Lictor."""
        open_since: dict[tuple[str, ...], float] = {}

        def is_overdue(container: Container, grace: float) -> bool:
            if container.id in status.closed:
                return False
            start = container.id, *container.endpoints
            open_since[start] = self._open_since.get(start, now)
            return now > open_since[start] + grace

        causes = dict.fromkeys(plan.units, "the proxy has not closed its ports")
        causes |= {id_: error for id_, error in status.errors.items() if id_ in causes}
        claimed = [
            plan.gap(plan.containers[id_], cause)
            for id_, cause in (causes | plan.uninspected).items()
            if is_overdue(plan.containers[id_], EXIT_TIME)
        ]
        cause = "it is left to the Lictor of its own project, and none has closed its ports"
        foreign = [
            plan.gap(container, cause)
            for container in plan.foreign
            if is_overdue(container, CLOSE_TIME) and not has_sidecar(container)
        ]
        self._open_since = open_since
        return claimed, foreign


def problems_of(plan: Plan, status: Status) -> Iterator[Problem]:
    """What fails although the ports are closed."""
    yield from (Problem(SYNC, problem) for problem in status.problems)
    for id_ in plan.units.keys() & status.closed & status.errors.keys():
        yield Problem(plan.containers[id_].name, status.errors[id_])
    for container in plan.unreachable():
        if container.id in status.closed:
            yield Problem(
                container.name,
                "it belongs to another project's mesh, so calls between it and this mesh fail:"
                " run one Lictor for the whole host, with deploy/host.yml",
            )
