"""The privileged parent on a Kubernetes node. Its sync and the relay are other containers.

A pod needs no hold, since its init container waits until the relay says that it is served. When
the chart is upgraded, two parents run for a while: see ``succession.py``.
"""

from __future__ import annotations

import os
import selectors
import socket
import sys
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final, override

from .parent import BUSY_INTERVAL, Parent, log, prepare_process

# isort: split
from msgspec.structs import replace

from .control import RELAY_SOCKET, SYNC_SOCKET, Desired, PlacedUnit, Status, private_folder
from .model import RETIRE_TIMEOUT
from .network import UnitNetwork
from .relay_link import RelayLink
from .sandboxes import Sandboxes
from .succession import Estate, Identity, Succession, bequeath

SYNC_USER: Final = 60088
RELAY_USER: Final = 60089
"""The users of the chart's other two containers."""
SUCCESSOR_TIME: Final = 5.0
"""Seconds for a successor to take the lock that it was left."""
EXIT_TIME: Final = 3.0
"""Seconds for the children to exit, after their connections have had their time."""
STARTING: Final = "the node's proxy is starting to serve it"


class PodParent(Parent):
    """Serves the pods of a node, once it has the lock of ``succession``."""

    SERVES_PODS = True

    def __init__(
        self, private: Path, now: Callable[[], float], succession: Succession, relay: RelayLink
    ) -> None:
        super().__init__(private, now, is_transient=False)
        self._succession, self._relay, self._sandboxes = succession, relay, Sandboxes()
        self._for_successor: socket.socket | None = None
        """Set while this parent holds the lock."""
        self._inherited: dict[Identity, Estate] = {}
        self._has_predecessor = False
        self._lock_error = ""
        self._lock_at = 0.0
        self._supervisor.on_report = self._tell_relay
        self._watch(relay.listener, self._accept_relay)

    # -- the pods ----------------------------------------------------------------------------------

    @override
    def _reconcile(self, *, renew: bool = False) -> None:
        if self._desired is None:  # a predecessor stays in charge until the sync works
            return
        if self._for_successor is None and self._now() >= self._lock_at:
            self._take_lock()
        if self._for_successor is not None or self._supervisor.has_successor:
            super()._reconcile()
            self._inherited = {}  # those of pods that have ended
            self._tell_relay()

    @override
    def _placed(self, desired: Desired) -> Iterable[PlacedUnit]:
        return self._sandboxes.placed(desired.pods, now=self._now())

    @override
    def _interval(self) -> float:
        if self._for_successor is None:
            return BUSY_INTERVAL
        return min(super()._interval(), max(self._sandboxes.search_at - self._now(), 0.0))

    @override
    def _enter(self, placed: PlacedUnit) -> UnitNetwork:
        """No exit is watched, because a sandbox can outlast each of its processes."""
        network = UnitNetwork(replace(placed, process=self._sandboxes.present(placed.process)))
        if (estate := self._inherited.pop(network.namespace.identity, None)) is not None:
            network.inherited, network.inherited_redirection = estate
        self._keep(placed.process, network)
        return network

    @override
    def _status(self, desired: Desired) -> Status:
        status = super()._status(desired)
        no_relay = "" if self._relay.is_connected else "the relay of probes does not run"
        return replace(
            status,
            errors=self._sandboxes.errors | self._relay.errors | status.errors,
            problems=(*status.problems, *filter(None, (self._lock_error, no_relay))),
            has_predecessor=self._has_predecessor,
        )

    def _accept_relay(self) -> None:
        try:
            self._relay.accept()
        except OSError as error:
            log.warning("connection of the relay failed", error=str(error))
        self._tell_relay()

    def _tell_relay(self) -> None:
        if self._desired is None:
            return
        status = self._status(self._desired)
        usual = next(iter(self._supervisor.problems), STARTING)
        obstacles = {
            key: "" if key in status.serving else status.errors.get(key, usual)
            for key in (pod.container for pod in self._desired.pods)
        }
        self._relay.update(self._networks, obstacles)

    # -- one parent after another ------------------------------------------------------------------

    def _take_lock(self) -> None:
        """A parent that has been succeeded takes the lock only once that is free again."""
        try:
            listener = self._succession.try_lock()
            if listener is None and not self._supervisor.has_successor:
                self._inherited |= self._succession.inherit()
                self._has_predecessor = bool(self._inherited)
                log.info("took over from the former proxy", pods=len(self._inherited))
                listener = self._succession.try_lock()
        except (OSError, ValueError) as error:
            self._lock_error = f"the former proxy does not hand its pods over: {error}"
            return
        if listener is None:
            return
        self._for_successor, self._lock_error = listener, ""
        self._watch(listener, self._hand_over)
        if self._supervisor.has_successor:
            log.warning("the next proxy has ended, so this one goes on")
            self._supervisor.has_successor = False
            for process, network in self._networks.items():
                self._guarded(process, network.reclaim)

    def _hand_over(self) -> None:
        assert self._for_successor is not None
        estates = (
            (each.namespace.identity, Estate(each.bound, each.redirected if each.dns else None))
            for each in self._networks.values()
        )
        try:
            with self._for_successor.accept()[0] as successor:
                bequeath(successor, estates)
                self._give_up_lock(self._for_successor)
        except OSError as error:
            log.warning("the next proxy did not take the pods", error=str(error))

    def _give_up_lock(self, listener: socket.socket) -> None:
        for process, network in self._networks.items():
            self._guarded(process, network.release)
        self._selector.unregister(listener)
        listener.close()
        self._succession.unlock()
        self._for_successor, self._lock_at = None, self._now() + SUCCESSOR_TIME
        self._supervisor.has_successor = True
        log.info("handed over to the next proxy", pods=len(self._networks))

    @override
    def _stop(self) -> None:
        """The connections get their time. Meanwhile new calls queue up for a successor."""
        for process in self._supervisor.running():
            process.terminate()
        deadline = self._now() + RETIRE_TIMEOUT + EXIT_TIME
        with selectors.DefaultSelector() as selector:
            if self._for_successor is not None:
                selector.register(self._for_successor, selectors.EVENT_READ)
            while self._supervisor.running() and self._now() < deadline:
                if selector.select(BUSY_INTERVAL) and self._for_successor is not None:
                    self._hand_over()
                self._supervisor.discard_messages()


def _listen(path: Path, kind: socket.SocketKind, user: int) -> socket.socket:
    """A listener to which only ``user`` can connect."""
    path.unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX, kind)
    listener.bind(str(path))
    path.chmod(0o600)
    os.chown(path, user, 0)
    listener.listen()
    return listener


def main(data_dir: str, node_dir: str) -> None:
    """Run the parent. ``data_dir`` belongs to its pod, and ``node_dir`` to the node."""
    prepare_process()
    try:
        folder = Path(data_dir)
        folder.chmod(0o755)
        relay = RelayLink(_listen(folder / RELAY_SOCKET, socket.SOCK_SEQPACKET, RELAY_USER))
        control = _listen(folder / SYNC_SOCKET, socket.SOCK_STREAM, SYNC_USER)
        succession, now = Succession(Path(node_dir)), time.monotonic  # noqa: TID251 - an entry point
        PodParent(private_folder(folder), now, succession, relay).run(control)
    except OSError as error:
        sys.exit(f"Error: cannot run the proxy's parent in {data_dir}: {error}")


if __name__ == "__main__":
    main(*sys.argv[1:])
