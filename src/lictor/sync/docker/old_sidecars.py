"""Removes the sidecar containers of Lictor 0.6.0, which hold ports that the proxy needs."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from concurrent.futures import Executor, Future
from contextlib import closing
from pathlib import Path
from typing import Final

from lictor.connect.intentions.gaps import SYNC
from lictor.sync.errors import EngineError, Problem
from lictor.sync.term import log

from .containers import Container
from .engine import Engine
from .mesh_plan import OWNER

SUFFIX: Final = "-lictor-sidecar"


def is_sidecar_of(sidecar: Container, container: Container) -> bool:
    """Whether 0.6.0 made ``sidecar`` for ``container``. An image can set a label, but no name."""
    is_joined = sidecar.host_config.network_mode == f"container:{container.id}"
    is_named = sidecar.name == container.name + SUFFIX
    is_renamed = is_joined and sidecar.name.endswith(SUFFIX)
    return OWNER in (sidecar.labels or {}) and (is_named or is_renamed)


class OldSidecars:
    """The sidecars that the engine had at the sync's start. They read ``token_file``."""

    def __init__(self, connect: Callable[[], Engine], executor: Executor, token_file: Path) -> None:
        self._connect, self._executor, self._token_file = connect, executor, token_file
        self._left: list[Container] | None = None
        self._removals: dict[str, Future[None]] = {}
        self._problems: dict[str, Problem] = {}

    def remove(self, engine: Engine, closed: Iterable[Container]) -> list[Problem]:
        """Begin to remove the sidecars of the containers that the parent has ``closed``.

        Raises:
            EngineError: the sidecars cannot be listed.
        """
        if self._left is None:
            self._left = engine.labelled(OWNER)
        for sidecar in tuple(self._left):
            if (removal := self._removals.get(sidecar.id)) and removal.done():
                del self._removals[sidecar.id]
                self._finish(sidecar, removal, self._left)
        if not self._left:
            return self._remove_token()
        due = [
            each for container in closed for each in self._left if is_sidecar_of(each, container)
        ]
        for sidecar in due:
            if sidecar.id not in self._removals:
                self._removals[sidecar.id] = self._executor.submit(self._remove, sidecar)
        return [self._problems[sidecar.id] for sidecar in due if sidecar.id in self._problems]

    def _remove_token(self) -> list[Problem]:
        try:
            if self._token_file.exists():
                self._token_file.unlink()
        except OSError as error:
            return [Problem(SYNC, f"cannot remove the token of the former sidecars: {error}")]
        return []

    def _finish(self, sidecar: Container, removal: Future[None], left: list[Container]) -> None:
        try:
            removal.result()
        except EngineError as error:
            reason = f"this sidecar of an earlier Lictor cannot be removed: {error}"
            self._problems[sidecar.id] = Problem(sidecar.name, reason)
        else:
            self._problems.pop(sidecar.id, None)
            left.remove(sidecar)

    def _remove(self, sidecar: Container) -> None:
        with closing(self._connect()) as engine:
            engine.remove(sidecar.id)
        log.info("removed a sidecar", container=sidecar.name)
