"""``lictor operator rotate mesh-root``."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeAlias

from msgspec.structs import replace

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command
from lictor.cli.console.flags import BOOL, DURATION, flag
from lictor.client.errors import AgentError
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.terminal import echo
from lictor.registry.model.federation import FederationStatus
from lictor.registry.model.format_hold import RELEASE_COMMAND
from lictor.registry.model.host_api import HostInfo
from lictor.registry.model.mesh_rotation import MeshRotation
from lictor.registry.model.responses import CARoots

from .deadline import Deadline
from .federation import FEDERATION

Report: TypeAlias = Callable[..., None]
"""Prints lines of progress."""

MESH_ROOT: Final = "/v1/lictor/mesh-root"
ROOTS: Final = "/v1/connect/ca/roots"
TIMEOUT: Final = 600.0
FOLLOW_TIMEOUT: Final = 90.0
"""Seconds for the secondaries to follow a forced retirement, which may come at the timeout."""
DOWN_POLLS: Final = 15
"""How often to look again when only hosts that are down remain: they may be restarting."""

CLOSING_COMMAND: Final = "lictor operator rotate mesh-root -close-connections"
CLOSED: Final = (
    "Open mesh connections close in about 5 seconds, also those of allowed callers."
    " Restart any proxyless gRPC client that has a stream to an unreachable host."
)
KEPT: Final = "TCP connections and streams stay open, unless a rotation has -close-connections."


@command("mesh-root", http=Http.CLIENT, summary="Replace the root of the service mesh")
@flag("-close-connections", BOOL, "Then close all mesh connections, to end a removed host's too.")
@flag("-force", BOOL, "Retire the old root although hosts are down, and at the timeout.")
@flag("-timeout", DURATION, "How long to wait for new leaves.", default=TIMEOUT)
def mesh_root(agent: HTTPClient, close_connections: bool, force: bool, timeout: float) -> None:
    """Creates a new root with the current settings, and retires the old one.

    It first waits until every datacenter, agent and proxy has moved to the new
    root, which takes at least 35 seconds. Afterwards the mesh refuses all that
    the old key has signed. If it is interrupted, run it again to continue.
    A second rotation follows if a host may have been removed during the first.

    $ lictor operator rotate mesh-root
    """
    rotate_mesh_root(agent, timeout=timeout, force=force, closes=close_connections)


def rotate_mesh_root(
    agent: HTTPClient,
    *,
    timeout: float = TIMEOUT,
    force: bool = False,
    closes: bool = False,
    report: Report = echo,
) -> None:
    """Rotate, and do so once more if a removed host may have leaves of the new root."""
    with error_prefix("Error rotating the mesh root"):
        status = agent.get(FEDERATION).decode(FederationStatus)
        if not any(it.name == "ca" and it.state == "not-federated" for it in status.streams):
            agent = HTTPClient(replace(agent.settings, datacenter=status.primary_datacenter))
        hosts = _hosts(agent, timeout)
        epoch = _connection_epoch(_roots(agent, timeout)) if closes else 0
        was_running = _Rotation(agent, timeout, report, force=force).run(closes=closes)
        # A removed client leaves no record, so any earlier rotation may have included one.
        if (was_running and (hosts or closes)) or (hosts and hosts - _hosts(agent, timeout)):
            report("Rotating again, in case a removed host has leaves of the new root.")
            _Rotation(agent, timeout, report, force=force).run(closes=closes)
        if closes and (unclosed := _unclosed(agent, timeout, epoch, report)):
            raise Failure(
                "Error: the root is rotated, but TCP connections and streams are still open in "
                + ", ".join(unclosed),
                f"End the format hold there with {RELEASE_COMMAND}.",
                f"Then run `{CLOSING_COMMAND}`.",
            )
    report(CLOSED if closes else KEPT)


def _roots(agent: HTTPClient, timeout: float) -> CARoots:
    return Deadline(timeout).retry(lambda: agent.get(ROOTS)).decode(CARoots)


def _connection_epoch(roots: CARoots) -> int:
    return max((it.connection_epoch for it in roots.roots or ()), default=0)


def _unclosed(agent: HTTPClient, timeout: float, before: int, report: Report) -> list[str]:
    """The datacenters that have the new root, but whose format cannot store its epoch."""
    own = _roots(agent, timeout)
    if _connection_epoch(own) == before:
        return ["the whole mesh"]
    found = []
    names = Deadline(timeout).retry(lambda: agent.get("/v1/catalog/datacenters"))
    for name in names.decode(list[str]):
        try:
            roots = HTTPClient(replace(agent.settings, datacenter=name)).get(ROOTS).decode(CARoots)
        except AgentError as error:
            report(f"Could not confirm that the connections in {name} are closed: {error}")
            continue
        if roots.active_root_id == own.active_root_id and _connection_epoch(roots) <= before:
            found.append(name)
    return found


def _hosts(agent: HTTPClient, timeout: float) -> set[tuple[str, str, int]]:
    """The recorded hosts; none if the cluster does not manage them."""
    answer = Deadline(timeout).retry(lambda: agent.get("/v1/lictor/hosts"))
    return {(it.datacenter, it.name, it.enrolled_at) for it in answer.decode(list[HostInfo])}


class _Rotation:
    def __init__(self, agent: HTTPClient, timeout: float, report: Report, *, force: bool) -> None:
        self._report = report
        self._agent = agent
        self._deadline = Deadline(timeout)
        self._force = force
        self._shown: set[str] = set()

    def run(self, *, closes: bool) -> bool:
        """Start or continue a rotation, and finish it; return whether one was running."""
        found = self._request("GET")
        if found.retiring:
            self._report(f"Continuing the rotation to the root {found.root_id}")
        else:
            query = {"close-connections": "true"} if closes else {}
            created = self._request("PUT", "/rotate", root=found.root_id, **query)
            self._report(f"Created the root {created.root_id}")
        self._await_leaves()
        self._retire()
        return bool(found.retiring)

    def _await_leaves(self) -> None:
        """Return once two looks in a row find nothing, so that the last leaf is in its proxy."""
        quiet = 0
        while (found := self._request("GET")).retiring:
            self._show(found)
            quiet = 0 if found.waiting else quiet + 1
            is_blocked = bool(found.down) and not self._force
            if is_blocked and quiet > DOWN_POLLS:
                raise _unfinished(found)
            if (quiet > 1 and not is_blocked) or not self._deadline.pause():
                return

    def _retire(self) -> None:
        """The leader checks the hosts again, and the secondaries follow it."""
        query = {"force": "true"} if self._force else {}
        if self._force:
            self._deadline = Deadline(FOLLOW_TIMEOUT)
        while (found := self._request("PUT", "/retire", **query)).retiring:
            self._show(found)
            if not self._deadline.pause():
                raise _unfinished(found)
        self._report("Retired the old root. The mesh refuses the certificates that it signed.")
        if found.down:
            self._report("These may still trust it:", *(f"  {each}" for each in found.down))

    def _request(self, method: str, path: str = "", **query: str) -> MeshRotation:
        answer = self._deadline.retry(lambda: self._agent.request(method, MESH_ROOT + path, query))
        return answer.decode(MeshRotation)

    def _show(self, found: MeshRotation) -> None:
        for label, texts in (("Waiting for", found.waiting), ("No confirmation from", found.down)):
            for text in texts:
                if text not in self._shown:
                    self._shown.add(text)
                    self._report(f"{label} {text}")


def _unfinished(found: MeshRotation) -> Failure:
    return Failure(
        "Error: the new root is in use, but the old one is still trusted",
        *(f"  {each}" for each in (*found.down, *found.waiting)),
        "Start or remove the hosts that are down, and run `lictor operator rotate mesh-root`.",
        "With -force, that command goes on without them. After a removal, add -close-connections.",
    )
