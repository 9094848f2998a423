"""The admin API of a pod's Envoy, which alone knows what that Envoy has applied."""

from __future__ import annotations

from contextlib import aclosing
from typing import Final

from lictor.connect.units.children import ADMIN_FILE, SHARED_FOLDER
from lictor.connect.units.control import Process
from lictor.run.agent import AgentLink, socket_address
from lictor.runtime.interfaces import Runtime

_OUTBOUND_LISTENER: Final = {
    "resource": "dynamic_listeners",
    "name_regex": "outbound_listener.*",
    "mask": "active_state",
}


class EnvoyAdmin:
    """The Envoy in the network of ``process``. Methods raise AgentError."""

    def __init__(self, runtime: Runtime, process: Process) -> None:
        self._runtime = runtime
        self._address = socket_address(f"{SHARED_FOLDER}/{process.envoy_folder}/{ADMIN_FILE}")

    async def outbound_listener(self) -> bytes:
        """The configuration of the active outbound listener, as JSON; empty while there is none."""
        async with aclosing(AgentLink(self._address, self._runtime)) as admin:
            dump = await admin.request("GET", "/config_dump", _OUTBOUND_LISTENER)
        return dump.body if b'"active_state"' in dump.body else b""

    async def stop_accepting(self) -> None:
        """Close all listeners, and leave the new calls to the next proxy's Envoy."""
        async with aclosing(AgentLink(self._address, self._runtime)) as admin:
            await admin.request("POST", "/drain_listeners")
