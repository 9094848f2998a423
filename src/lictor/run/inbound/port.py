"""Closes the program's port wherever this process can, and remembers why it could not."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import TYPE_CHECKING, Final

from lictor.connect.proxycfg.snapshot import Address
from lictor.run.options import CannotClose, RunFailed, RunPlan
from lictor.run.sidecar_users import PROXY_USER, sidecar_users
from lictor.runtime.linux.capabilities import drop_net_admin, has_net_admin
from lictor.runtime.linux.tcp_table import listening_users

if TYPE_CHECKING:
    from lictor.run.firewall.closed_port import PortCloser

DROP_VARIABLE: Final = "LICTOR_DROP_NET_ADMIN"
"""Set by a unit that grants CAP_NET_ADMIN to close the port. If empty, the program gets it."""
NO_PRIVILEGE: Final = (
    "lictor run lacks the capability CAP_NET_ADMIN. Use the unit lictor-run@, run as root, give"
    " your own unit AmbientCapabilities=CAP_NET_ADMIN, or give a container --user=root and"
    " --cap-add=NET_ADMIN"
)


class Port:
    """The firewall's protection of the program's port. Methods raise RunFailed.

    The constructor may drop CAP_NET_ADMIN, so create the object before any thread or process.
    """

    def __init__(self, plan: RunPlan) -> None:
        self._plan = plan
        self._closer: PortCloser | None = None
        self.is_closed = False
        self.obstacle = ""
        """Why the port is open although it should be closed."""
        setting = os.environ.pop(DROP_VARIABLE, None)
        if plan.closes_port:
            try:
                self._closer = _closer_for(plan)
            except CannotClose as error:
                self._give_up(error)
        # Root's program gains nothing from the capability, and may need it for its own work.
        is_only_ours = setting is None and self._closer is not None and os.geteuid() != 0
        if setting or plan.must_close_port or is_only_ours:
            try:
                drop_net_admin()
            except OSError as error:
                raise RunFailed(f"cannot give up CAP_NET_ADMIN: {error}") from error

    @asynccontextmanager
    async def closed(self, address: Address | None) -> AsyncIterator[None]:
        """Close the port of ``address``, if possible. Leave the block after the program's end."""
        async with AsyncExitStack() as stack:
            if self._closer is not None and address is not None:
                try:
                    await stack.enter_async_context(self._closer.closed(address))
                    self.is_closed = True
                except CannotClose as error:
                    self._give_up(error)
            yield

    def finish(self, upstreams: Iterable[Address]) -> None:
        """Close ``upstreams`` to other users along with the port, and make no further change."""
        if self._closer is not None:
            self._closer.finish(upstreams if self.is_closed else ())

    def check_node_proxy(self, listener: Address | None) -> None:
        """Raise RunFailed if the closed port would refuse the node proxy that has ``listener``."""
        if self.is_closed and listener is not None and self._plan.data_plane == "node-proxy":
            for user in listening_users(listener.port) - sidecar_users(self._plan.data_plane):
                raise RunFailed(
                    f"the node proxy runs as user {user}, who cannot call the closed port; run it "
                    f"as {PROXY_USER} or as this program's user, or add -public"
                )

    def _give_up(self, error: CannotClose) -> None:
        if self._plan.must_close_port:
            raise RunFailed(f"-close-port failed: {error}") from error
        self.obstacle = str(error)


def _closer_for(plan: RunPlan) -> PortCloser:
    if not has_net_admin():
        raise CannotClose(NO_PRIVILEGE)
    from lictor.run.firewall.closed_port import PortCloser  # most runs never need its memory

    return PortCloser(plan)
