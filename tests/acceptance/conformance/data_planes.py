"""The data planes of the conformance table, and the columns that combine them."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

import pytest
from support.envoy import Envoy, xds_arguments

from acceptance.processes import Agent
from acceptance.sidecars import Sidecar


class Proxy(Protocol):
    """A running sidecar."""

    def stop(self) -> object: ...

    def log(self) -> str: ...


@dataclass(frozen=True)
class DataPlane:
    name: str
    start: Callable[[Agent, str, Path], Proxy]
    """Starts the sidecar of the registered instance with this ID. It need not be ready yet."""
    agent_arguments: Callable[[], list[str]] = list
    """What the agent needs to serve it."""


def _start_built_in(agent: Agent, instance: str, directory: Path) -> Proxy:
    # two workers, so that rows show what must hold across them
    sidecar = Sidecar(agent, [f"-sidecar-for={instance}", "-workers=2"], directory)
    sidecar.start()
    return sidecar


def _start_envoy(agent: Agent, instance: str, directory: Path) -> Proxy:
    return Envoy(agent, [f"-sidecar-for={instance}"], directory).launch()


BUILT_IN = DataPlane("built-in", _start_built_in)
ENVOY = DataPlane("envoy", _start_envoy, xds_arguments)

COLUMNS = [
    (BUILT_IN, BUILT_IN),
    *(
        pytest.param(pair, marks=pytest.mark.needs_envoy)
        for pair in [(ENVOY, ENVOY), (BUILT_IN, ENVOY), (ENVOY, BUILT_IN)]
    ),
]
"""The data plane of the caller and that of the callees."""
