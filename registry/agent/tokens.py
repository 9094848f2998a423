"""The agent's own ACL tokens, from its configuration or set through the API.

With token persistence, those set through the API are saved in ``acl-tokens.json`` and override the
configuration.

Source: names and behaviour of Consul 1.8, as observed.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec
import structlog

from lictor.registry.config.security import ACLTokens
from lictor.registry.errors import NotFound, RegistryError
from lictor.runtime.interfaces import Disk

log = structlog.get_logger("agent")

FILE: Final = "acl-tokens.json"

KINDS: Final = {
    "default": "default",
    "acl_token": "default",
    "agent": "agent",
    "acl_agent_token": "agent",
    "agent_recovery": "agent_recovery",
    "agent_master": "agent_recovery",
    "acl_agent_master_token": "agent_recovery",
    "replication": "replication",
    "acl_replication_token": "replication",
    "dns": "dns",
    "config_file_service_registration": "config_file_service_registration",
}
"""The setting for each token name of the API."""

FILE_KEYS: Final = {"agent_recovery": "agent_master"}
"""Names in the file that differ from the setting's name."""


class AgentTokens:
    """The current tokens. Each of ``listeners`` is called with the name of one that changed."""

    def __init__(self, given: ACLTokens, disk: Disk, directory: Path | None = None) -> None:
        """``directory`` is ``None`` without persistence. Raises OSError for an unreadable file."""
        self._disk = disk
        self._path = None if directory is None else directory / FILE
        self._given = given
        self._set = self._load()
        """Tokens set through the API, by setting name."""
        self.listeners: list[Callable[[str], None]] = []

    def _load(self) -> dict[str, str]:
        """The persisted tokens, by setting name."""
        if self._path is None:
            return {}
        try:
            persisted = msgspec.json.decode(self._disk.read(self._path), type=dict[str, str])
        except FileNotFoundError:
            return {}
        except ValueError as error:  # malformed JSON, or bytes that are not UTF-8
            log.warning("failed to load persisted tokens", path=str(self._path), error=str(error))
            return {}
        return {KINDS[kind]: secret for kind, secret in persisted.items() if kind in KINDS}

    def _now(self, name: str) -> str:
        found: str = self._set.get(name, getattr(self._given, name))
        return found

    @property
    def default(self) -> str:
        """For requests and registrations without a token."""
        return self._now("default")

    @property
    def agent(self) -> str:
        """For the agent's internal operations."""
        return self._now("agent") or self.default

    @property
    def recovery(self) -> str:
        """Grants access to this agent's endpoints, even without servers; empty if unset."""
        return self._now("agent_recovery")

    @property
    def dns(self) -> str:
        """For DNS."""
        return self._now("dns") or self.default

    @property
    def replication(self) -> str:
        """For ACL replication from the primary datacenter."""
        return self._now("replication")

    @property
    def registration(self) -> str:
        """For services and checks in configuration files."""
        return self._now("config_file_service_registration")

    def apply_config(self, given: ACLTokens) -> None:
        """Apply the tokens of a reloaded configuration; persisted tokens still override them."""
        before = self._given
        self._given = given
        if self._path is None:
            self._set.clear()
        for name in dict.fromkeys(KINDS.values()):
            if getattr(before, name) != getattr(given, name):
                self._notify(name)

    async def change(self, kind: str, secret: str) -> None:
        """Set a token, by any of its names.

        Raises:
            NotFound: ``kind`` is unknown.
            RegistryError: persisting failed; the token is set nevertheless.
        """
        if kind not in KINDS:
            message = f'Token "{kind}" is unknown'
            raise NotFound(message)
        name = KINDS[kind]
        self._set[name] = secret
        self._notify(name)
        log.info("token updated", kind=name)
        if self._path is None:
            return
        path, persisted = self._path, {name: one for name, one in self._set.items() if one}
        content = msgspec.json.encode(
            {FILE_KEYS.get(name, name): one for name, one in persisted.items()}
        )
        try:
            await self._disk.run(lambda: self._disk.write_atomic(path, content, mode=0o600))
        except OSError as error:
            raise RegistryError(f"Failed to persist token: {error}") from error

    def _notify(self, name: str) -> None:
        for listener in self.listeners:
            listener(name)
