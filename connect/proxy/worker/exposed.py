"""The listeners of ``Expose``: ports that serve some paths without mutual TLS."""

from __future__ import annotations

from functools import partial
from typing import Final

from lictor.connect.proxy.http.inbound import Application
from lictor.connect.proxy.http.interfaces import Side
from lictor.connect.proxy.http.plaintext import PlaintextRequests
from lictor.connect.proxy.io.interfaces import Socket
from lictor.connect.proxy.tcp.worker_state import WorkerState
from lictor.connect.proxycfg.snapshot import Address, Public, Snapshot
from lictor.connect.records import ExposePath, by_listener_port

from .listeners import ListenerSpecs
from .plaintext import Plaintext, Refusal

LOOPBACK: Final = "127.0.0.1"

EXPOSED_PORT: Final = "exposed port"
"""How the names of these listeners begin."""


class ExposedPaths:
    """The exposed paths of one worker.

    This proxy cannot see the paths of HTTP/2. So it serves such a path only for a gRPC check, and
    only to its own host, which can reach the application anyway.
    """

    def __init__(self, state: WorkerState) -> None:
        self._state = state
        self._paths: dict[int, dict[ExposePath, Address]] = {}
        """With the application's address, by listener port."""
        self._applications: dict[Address, Application] = {}

    def follow(self, snapshot: Snapshot) -> ListenerSpecs:
        """Apply ``snapshot``, and return the listeners."""
        public = snapshot.public
        served = tuple(
            each
            for each in snapshot.expose.paths
            if each.protocol != "http2" or each.parsed_from_check
            if not snapshot.policy.is_revoked  # it could not learn that a path was removed
        )
        self._paths = {
            port: {each: _target(each, public) for each in shared}
            for port, shared in by_listener_port(served).items()
        }
        for target in (_target(each, public) for each in served):
            if target not in self._applications:
                self._applications[target] = Application(self._state, target)
            self._applications[target].refresh()
        return {
            f"{EXPOSED_PORT} {port}": (snapshot.exposed_address(port), partial(self._accept, port))
            for port in self._paths
        }

    def _accept(self, port: int, accepted: Socket) -> Plaintext:
        exposed = self._paths[port]

        def revoked() -> str:
            return "" if self._paths.get(port) == exposed else "the path is no longer exposed"

        target = self._route(exposed, accepted)
        return Plaintext(self._state, accepted, target, inbound=True, revoked=revoked)

    def _route(
        self, paths: dict[ExposePath, Address], accepted: Socket
    ) -> Address | Side | Refusal:
        state = self._state
        if check := next((each for each in paths if each.parsed_from_check), None):
            assert state.snapshot is not None
            peer = state.io.peer(accepted).host
            local = peer.startswith("127.") or peer in {"::1", state.io.bound(accepted).host}
            if check.protocol == "http2":
                app = paths[check]
                return app if local else Refusal("only Envoy exposes gRPC checks to other hosts")
            if not local and peer != state.snapshot.agent_address:
                return Refusal("only the agent may request an exposed check")
        exposed = {each.matched: self._applications[paths[each]] for each in reversed(paths)}
        return PlaintextRequests(state, None, exposed)


def _target(path: ExposePath, public: Public | None) -> Address:
    if public is not None and path.local_path_port in {0, public.app.port}:
        return public.app
    return Address(host=(public and public.app.host) or LOOPBACK, port=path.local_path_port)
