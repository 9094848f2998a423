"""Tells the proxy's parent which containers are units, again and again.

This part of the sync has a thread of its own, never calls the agent, and goes on without a token or
its table file. So closing a port needs only the engine and the parent.

Invariants
    I1  The hold on new containers is renewed only after an answer of the engine, or while one is
        awaited. So it lapses if the sync hangs or cannot reach the engine.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from contextlib import contextmanager, suppress
from math import inf
from typing import Final, NamedTuple

from lictor import __version__
from lictor.client.errors import BadConnectionSettings
from lictor.connect.intentions.gaps import ALL, SYNC, Gap
from lictor.connect.units.control import Desired, Status
from lictor.connect.units.labels import MESH
from lictor.sync.errors import DeadSocket, EngineError, Problem, SyncError
from lictor.sync.term import Retries

from .containers import Config, Container
from .mesh_folder import Folder, Home
from .mesh_gaps import Gaps, problems_of
from .mesh_plan import SYNC_SERVICE, Plan, claimed_projects, service_of_stopped
from .mesh_stopped import Stopped
from .old_sidecars import OldSidecars, is_sidecar_of
from .options import Options
from .parent_link import NoParent, ParentLink
from .tracker import Tracker

RENEWAL: Final = 1.0
RECHECK: Final = 0.2
"""Seconds between two messages to the parent, and until the next after an event or a failure."""
LATE_ANSWER: Final = 0.1
"""Seconds without an answer of the engine, after which the hold is renewed all the same."""
LIST_INTERVAL: Final = 3.0
"""Seconds between two whole lists. While events arrive, a list waits for up to twice as long."""
PARENT_START_TIME: Final = 5.0
"""Seconds for which a missing parent is not reported."""


class MeshState(NamedTuple):
    """The result of the round that began ``at``."""

    at: float
    owner: str
    proxies: Mapping[str, str]
    """The name of each container that has an identity, by its proxy ID."""
    problems: list[Problem]
    gaps: Sequence[Gap] = ()
    is_closed: bool = False
    """Whether the parent has answered, and the only ``gaps`` are containers of other projects."""
    is_starting: bool = True
    """Whether the parent has yet to answer, or to close a unit, and there is no gap so far."""
    unserved: Set[str] = frozenset()
    """The proxy IDs of the containers whose calls the proxy does not carry."""
    stopped: Set[str] = frozenset()
    """The services of the stopped containers that would be units."""


class Mesh:
    """Keeps the parent's units equal to the engine's labelled containers.

    ``home`` finds out where the sync runs, and may raise SyncError. ``now`` is a monotonic clock.
    """

    def __init__(
        self,
        tracker: Tracker,
        parent: ParentLink,
        old_sidecars: OldSidecars,
        options: Options,
        folder: Folder,
        *,
        agent_socket: str,
        home: Callable[[], Home],
        token: Callable[[], str],
        now: Callable[[], float],
    ) -> None:
        self.tracker, self._parent, self._old_sidecars = tracker, parent, old_sidecars
        self._options, self._folder, self._agent_socket = options, folder, agent_socket
        self._home, self._token, self._now = home, token, now
        self._table, self._images = folder.table(), folder.images()
        self._images_in_use = len(self._images)
        self._stopped = Stopped()
        self._claimed: Set[str] = frozenset()
        self._labelled_starts: Set[tuple[str, ...]] = frozenset()
        self._gaps, self._parent_retries = Gaps(), Retries("reach the proxy")
        self._listed, self._parent_missing_since, self._asking_since = -inf, inf, inf
        self.state = MeshState(-inf, "", {}, [])
        self.failure = ""
        """Why the engine could not be read in the last round."""

    def run(self, stop: threading.Event) -> None:
        """Sync until ``stop`` is set. The units stay. Raises DeadSocket."""
        changed, retries = self.tracker.changed, Retries("follow the mesh's containers")
        while not stop.is_set():
            has_event = changed.is_set()
            changed.clear()
            try:
                self.sync(has_event=has_event)
            except DeadSocket:
                raise
            except SyncError as error:
                self.failure = str(error)
                stop.wait(min(retries.failed(error), RECHECK))
            else:
                self.failure = ""
                retries.succeeded()
                changed.wait(RECHECK if has_event or self.state.is_starting else RENEWAL)

    def hold_for_engine(self) -> None:
        """Renew the hold if the engine's answer is late. Call it often, from another thread.

        An engine that starts, or is overloaded, starts containers before it answers.
        """
        if self._now() > self._asking_since + LATE_ANSWER:  # I1
            self._parent.renew_hold()

    @contextmanager
    def _asking(self) -> Iterator[None]:
        self._asking_since = self._now()
        try:
            yield
        finally:
            self._asking_since = inf

    def sync(self, *, has_event: bool = False) -> None:
        """Read the engine, and tell the parent. Raises SyncError."""
        listed, self._listed = self._listed, -inf  # after a failure, events may have been lost
        if listed > -inf:
            self._round(is_whole=False)  # also before a whole list, during which the hold runs out
        if self._now() >= listed + LIST_INTERVAL * (2 if has_event else 1):
            self._round(is_whole=True)
            listed = self._now()
        if self._needs_stopped():
            began = self._now()
            with self._asking(), suppress(EngineError):  # no port depends on it
                self._read_stopped()
            self._stopped.pause(began=began, now=self._now())
        self._listed = listed

    def dry_run(self) -> list[str]:
        """What :meth:`sync` would ask of the parent. Raises SyncError."""
        began, plan = self._now(), self._plan(is_whole=True)
        gaps = [plan.gap(plan.containers[id_], cause) for id_, cause in plan.uninspected.items()]
        self.state = MeshState(began, self._home().owner, {}, plan.problems, plan.gaps + gaps)
        return [
            f"mesh {unit.name or 'no service, only closed ports'} ({plan.containers[id_].name})"
            for id_, unit in plan.units.items()
        ]

    def _round(self, *, is_whole: bool) -> None:
        with self._asking():  # I1
            began, home = self._now(), self._home()
            plan = self._plan(is_whole=is_whole)
        self._table = plan.table
        self._stopped.follow(plan)
        units = plan.units.items()
        proxies = {unit.proxy_id: plan.containers[id_].name for id_, unit in units if unit.name}
        stopped = {*self._stopped.services.values()}
        state = MeshState(began, home.owner, proxies, plan.problems, plan.gaps, stopped=stopped)
        try:
            status = self._parent.exchange(
                self._desired(plan, home), is_in_container=home.is_container
            )
        except NoParent as error:
            state = self._without_parent(state, error)
        else:
            self._parent_missing_since = inf
            self._parent_retries.succeeded()
            state = self._with_status(state, plan, status)
        try:
            self._folder.write(self._table, self._images)
        except OSError as error:
            state.problems.append(Problem(SYNC, f"cannot write to -data-dir: {error}"))
        self.state = state

    def _desired(self, plan: Plan, home: Home) -> Desired:
        token = None
        with suppress(BadConnectionSettings):  # the main thread reports it
            token = self._token()
        return Desired(
            version=__version__,
            owner=home.owner,
            agent_socket=self._agent_socket,
            token=token,
            units=plan.placed_units(home.owner),
            table=plan.table,
            outside=plan.processes(plan.outside),
            foreign=plan.processes(plan.foreign),
        )

    def _without_parent(self, state: MeshState, error: NoParent) -> MeshState:
        self._parent_missing_since = min(self._parent_missing_since, state.at)
        if self._now() < self._parent_missing_since + PARENT_START_TIME:
            return state
        self._parent_retries.failed(error)
        return state._replace(gaps=[Gap(SYNC, ALL, str(error)), *state.gaps], is_starting=False)

    def _with_status(self, state: MeshState, plan: Plan, status: Status) -> MeshState:
        def has_sidecar(container: Container) -> bool:
            return any(is_sidecar_of(other, container) for other in plan.containers.values())

        claimed, foreign = self._gaps.of(plan, status, has_sidecar, now=self._now())
        closed = [plan.containers[id_] for id_ in plan.units.keys() & status.closed]
        sidecar_problems = self._old_sidecars.remove(self.tracker.engine, closed)
        unserved = (unit for id_, unit in plan.units.items() if id_ not in status.serving)
        is_closed = not (state.gaps or claimed)
        return state._replace(
            problems=[*state.problems, *problems_of(plan, status), *sidecar_problems],
            gaps=[*state.gaps, *claimed, *foreign],
            is_closed=is_closed,
            is_starting=is_closed and len(closed) < len(plan.units) + len(plan.uninspected),
            unserved={unit.proxy_id for unit in unserved if unit.name},
        )

    def _plan(self, *, is_whole: bool) -> Plan:
        listing = self.tracker.listing(is_whole=is_whole)
        labelled = [each for each in listing.containers if MESH in each.own_labels]
        self._read_images(labelled, listing.configs)
        starts = {(each.id, *each.endpoints) for each in labelled if each.project}
        if not self._options.project and starts and (is_whole or starts - self._labelled_starts):
            self._claimed = claimed_projects(self.tracker.engine.labelled(SYNC_SERVICE))
        self._labelled_starts = starts
        reported = {*self.state.problems}
        return Plan(listing, self._images, self._options, self._table, reported, self._claimed)

    def _read_images(self, labelled: Sequence[Container], configs: Mapping[str, Config]) -> None:
        """Learn the labels of new images."""
        engine = self.tracker.engine
        for container in labelled:
            if container.image_id not in self._images:
                config = configs.get(container.id)
                with suppress(EngineError):  # its ports are closed all the same
                    image = engine.image(container.image_id)
                    image = image or (engine.image(config.image) if config else None)
                    self._images |= {container.image_id: image.labels} if image else {}

    def _needs_stopped(self) -> bool:
        """Whether to list the stopped containers now. Closing ports comes first."""
        if self.state.is_starting or self._parent_missing_since < inf:
            return False
        has_new_image = len(self._images) > self._images_in_use
        has_changed = self._stopped.is_outdated or self.tracker.labelled_exit.is_set()
        return (has_new_image or has_changed) and self._now() >= self._stopped.next_list

    def _read_stopped(self) -> None:
        """Learn the stopped containers' services, and forget the images that no container uses."""
        engine, self._stopped.is_outdated = self.tracker.engine, True  # until the list has arrived
        self.tracker.labelled_exit.clear()
        labelled = engine.labelled(MESH)
        stopped = [each for each in labelled if each.state not in {"running", "paused"}]
        if not self._options.project and any(each.project for each in stopped):
            self._claimed = claimed_projects(engine.labelled(SYNC_SERVICE))
        self._read_images(stopped, {})
        used = {each.image_id for each in labelled}
        self._images = {id_: labels for id_, labels in self._images.items() if id_ in used}
        self._images_in_use = len(self._images)
        services = {}
        for container in stopped:
            image = self._images.get(container.image_id, {})
            if service := service_of_stopped(container, image, self._options, self._claimed):
                services[container.id] = service
        self._stopped.services, self._stopped.is_outdated = services, False
        self.state = self.state._replace(stopped={*services.values()})
