"""``lictor demo``: a whole cluster on this machine, and a tour of it."""

from __future__ import annotations

import os
import signal
import tempfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

import click

from lictor.cli.console.flags import BOOL, TEXT, flag
from lictor.cli.console.platforms import require_linux
from lictor.cli.demo.cluster import (
    PortTaken,
    choose_ports,
    choose_sidecars,
    cluster_of,
    own_command,
)
from lictor.cli.demo.cluster_tour import ClusterTour
from lictor.cli.demo.context import DemoContext
from lictor.cli.demo.example_service import ExampleService, Sidecar, serving
from lictor.cli.demo.gateway_tour import has_envoy, show_gateway
from lictor.cli.demo.load import light_load
from lictor.cli.demo.mesh_tour import MeshTour
from lictor.cli.demo.narrator import say
from lictor.cli.demo.plot import require_matplotlib
from lictor.cli.demo.rollout_tour import show_rollout
from lictor.cli.demo.topology import APPS, LOOPBACK, MEMBERS, App
from lictor.client.http.settings import PREFIXES
from lictor.process.errors import Failure
from lictor.process.terminal import echo
from lictor.runtime.system import SystemClock

from .base import command

START_ATTEMPTS: Final = 3
"""Another process may take a free port before an agent binds it; the demo then tries others."""


@command("demo")
@flag("-tour", BOOL, "Exit after the tour, with code 0 if every step succeeded.")
@flag("-mesh", BOOL, "Also start sidecars and show the service mesh.", default=True)
@flag("-plot", TEXT, "Plot the load balancing results to this PNG or SVG file.", default="")
@flag("-agent-binary", TEXT, "Run the agents with this Consul-compatible binary.", default="")
def demo(tour: bool, mesh: bool, plot: str, agent_binary: str) -> None:
    """Starts three servers, two client agents, services and sidecars, and gives a tour.

    The cluster keeps running after the tour. Ctrl-C stops everything.

    $ lictor demo

    Exit after the tour; or run a short tour without the mesh:

    $ lictor demo -tour
    $ lictor demo -tour -mesh=false
    """
    if plot and not mesh:
        raise Failure("-plot needs the mesh and cannot be used with -mesh=false")
    if mesh:
        require_linux("The mesh of the demo", "run it with -mesh=false")
    if plot:
        # Fail now, not a minute into the tour.
        require_matplotlib()
    agent_command = [agent_binary] if agent_binary else own_command()
    with _ending_on_signals(), _without_settings() as forgotten:
        try:
            _run_demo(agent_command, forgotten, mesh=mesh, plot=plot, stay=not tour)
        except KeyboardInterrupt:
            echo("", "The demo has stopped all its processes.")


def _run_demo(
    agent_command: list[str], forgotten: Iterable[str], *, mesh: bool, plot: str, stay: bool
) -> None:
    """Run the demo. All its processes have stopped when this returns or raises."""
    what = "DNS, a killed leader, and the mesh" if mesh else "DNS, a killed leader, intentions"
    echo(f"A tour of Lictor: a cluster, services with health checks, {what}.")
    clock = SystemClock()
    began = clock.now()
    with ExitStack() as running:
        directory = Path(running.enter_context(tempfile.TemporaryDirectory(prefix="lictor-demo-")))
        sidecars = choose_sidecars() if mesh else {}
        services = {
            one.identity: running.enter_context(serving(_service(one, sidecars))) for one in APPS
        }
        tour = _started(running, agent_command, directory, services, sidecars)
        _show(tour, plot)
        took = clock.now() - began
        if stay:
            if mesh:  # so that the topology has traffic to show
                running.enter_context(light_load(tour.context.url(*tour.context.instances("web"))))
            tour.guide(forgotten)
            tour.context.cluster.supervise(say)
        echo("", f"The tour finished in {took:.0f} s; stopping all processes.")


def _show(tour: ClusterTour, plot: str) -> None:
    """Run all steps after the first, plotting to ``plot`` if set. Raises Failure if one fails."""
    tour.register()
    mesh = MeshTour(tour.context) if tour.context.sidecars else None
    if mesh:
        mesh.start()
    tour.look_up()
    tour.fail_health_check()
    tour.roll_back()
    if mesh is None:
        tour.kill_leader()
        tour.decide()
        return
    mesh.connect()
    show_gateway(tour.context)
    mesh.forbid()
    mesh.balance()
    if plot:
        mesh.draw(Path(plot))
    show_rollout(mesh)
    mesh.plan()
    with mesh.under_load():
        tour.kill_leader()
    mesh.rotate()


def _service(app: App, sidecars: Mapping[str, Sidecar]) -> ExampleService:
    """One example instance, which calls its upstream through its sidecar."""
    sidecar = sidecars.get(app.identity)
    upstream = f"http://{LOOPBACK}:{sidecar.upstream_port}/" if sidecar and app.upstream else ""
    return ExampleService(app.name, app.identity, upstream=upstream)


def _started(
    running: ExitStack,
    agent_command: list[str],
    directory: Path,
    services: Mapping[str, ExampleService],
    sidecars: Mapping[str, Sidecar],
) -> ClusterTour:
    """Start a cluster, which ``running`` stops, and wait for a leader. Raises Failure."""
    envoy = bool(sidecars) and agent_command == own_command() and has_envoy()
    for attempt in range(1, START_ATTEMPTS + 1):
        attempt_directory = directory / f"attempt-{attempt}"
        attempt_directory.mkdir()
        ports = choose_ports(MEMBERS, usual=attempt == 1)
        with ExitStack() as trial:
            cluster = trial.enter_context(
                cluster_of(agent_command, attempt_directory, ports, envoy=envoy)
            )
            tour = ClusterTour(
                DemoContext(cluster, services, sidecars, click.get_current_context().obj)
            )
            try:
                tour.begin()
            except PortTaken:
                if attempt == START_ATTEMPTS:
                    raise
                echo("   Another process took one of these ports; retrying with others.")
                continue
            running.enter_context(trial.pop_all())
            return tour
    raise AssertionError("the last attempt returns or raises")


@contextmanager
def _without_settings() -> Iterator[Sequence[str]]:
    """Unset the ``LICTOR_`` and ``CONSUL_`` variables for the block, and yield their names.

    They would point the demo's commands and sidecars at another agent, or turn TLS on.
    """
    before = {name: text for name, text in os.environ.items() if name.startswith(PREFIXES)}
    for name in before:
        del os.environ[name]
    try:
        yield sorted(before)
    finally:
        os.environ.update(before)


@contextmanager
def _ending_on_signals() -> Iterator[None]:
    """Make SIGTERM and SIGHUP end the demo as Ctrl-C does."""

    def interrupt(_number: int, _frame: object) -> None:
        raise KeyboardInterrupt

    before = {
        number: signal.signal(number, interrupt) for number in (signal.SIGTERM, signal.SIGHUP)
    }
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
