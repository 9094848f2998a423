"""What the parts of the CA share on the leader: its replicated records, and its providers."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

from msgspec.structs import replace

from lictor.registry.errors import Refused
from lictor.registry.fsm.fsm import FSM
from lictor.registry.model.commands.base import SERVER, Origin
from lictor.registry.model.commands.ca import TakeSerial, TrustRoots
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.records import CAConfiguration, CARoot, CASigner
from lictor.registry.state.commands.mesh.ca import active_signer
from lictor.registry.state.store import ONLY, State
from lictor.runtime.interfaces import Runtime

from .config import VAULT, ProviderConfig, read
from .vault import VaultCA
from .vault_client import Send, VaultClient
from .vault_config import VaultConfig, own_token_file, read_vault

LABEL_DIGITS: Final = "0123456789abcdefghijklmnopqrstuvwxyz"
NOT_READY: Final = "the CA cannot sign yet; if this lasts, the leader's log says why"

TRUST_DELAY: Final = 5.0
"""Seconds for proxies to learn of a root that is not cross-signed, before leaves need it."""

Submit = Callable[[AnyCommand, Origin], Awaitable[object]]
Transport = Callable[[VaultConfig, Runtime], Send]


class CAStore:
    """Reads the CA's state, and holds the means to change it."""

    def __init__(
        self,
        machine: FSM,
        runtime: Runtime,
        submit: Submit,
        transport: Transport,
        own_config: Mapping[str, Any],
    ) -> None:
        """``own_config`` is ``connect.ca_config`` of this server's files."""
        self._own_config = own_config
        self.runtime = runtime
        self.submit = submit
        self.changing = asyncio.Lock()
        """Held from the decision on a change until it is applied."""
        self._machine = machine
        self._transport = transport
        self._vaults: list[tuple[dict[str, Any] | None, VaultCA]] = []
        """The providers of the last two configurations, with their tokens: active and wanted."""

    @property
    def state(self) -> State:
        """The replicated state; a restore replaces it."""
        return self._machine.state

    @property
    def config(self) -> CAConfiguration | None:
        """The stored configuration; ``None`` until the CA is initialized."""
        return self.state.ca_config.rows.get(ONLY)

    def settings(self) -> ProviderConfig:
        """The stored configuration, parsed."""
        return read(self.config.config) if self.config else ProviderConfig()

    def active(self) -> tuple[CARoot, CASigner] | None:
        """The root under which leaves are signed, with its signer."""
        return active_signer(self.state)

    def require_active(self) -> tuple[CARoot, CASigner]:
        """:meth:`active`; raises ``Refused`` if there is none."""
        if (active := self.active()) is None:
            raise Refused(NOT_READY)
        return active

    def active_vault(self) -> VaultCA | None:
        """The provider, if it is Vault."""
        current = self.config
        return self.vault_for(current) if current and current.provider == VAULT else None

    def vault_for(self, desired: CAConfiguration) -> VaultCA:
        """The provider for ``desired``, a configuration of Vault."""
        found = next((vault for config, vault in self._vaults if config == desired.config), None)
        if found is None:
            config = read_vault(desired.config)
            if token_file := own_token_file(config, self._own_config):
                config = replace(config, token="", token_file=token_file)
            client = VaultClient(config, self.runtime, self._transport(config, self.runtime))
            found = VaultCA(config, read(desired.config), client)
            active = [it for it in self._vaults if self.config and it[0] == self.config.config]
            self._vaults = [*(active or self._vaults[-1:]), (desired.config, found)]
        return found

    def forget_requests(self) -> None:
        """Drop the CSRs that Vault made: under another configuration their keys may be removed."""
        for _, vault in self._vaults:
            vault.forget_request()

    async def introduce(self, root: CARoot) -> None:
        """Trust ``root``, and wait until proxies can be expected to know it."""
        if root.id not in self.state.ca_roots.rows:
            await self.submit(TrustRoots((root,)), SERVER)
        signer = self.state.ca_signers.rows.get(root.id)
        if signer is not None and signer.is_copy:
            age = max(self.runtime.clock.wall() - signer.rotated_out_at / 1e9, 0.0)
            await self.runtime.clock.sleep(max(TRUST_DELAY - age, 0.0))

    async def serial(self, cluster_id: str) -> tuple[str, int, int]:
        """Allocate a serial number; see :class:`TakeSerial`."""
        found: Any = await self.submit(TakeSerial(cluster_id), SERVER)
        name, serial, index = found
        return str(name), int(serial), int(index)

    def now(self) -> int:
        """Seconds since the Unix epoch."""
        return int(self.runtime.clock.wall())

    def label(self) -> str:
        """A random part for the name of a CA certificate."""
        return "".join(self.runtime.rng.choice(LABEL_DIGITS) for _ in range(8))
