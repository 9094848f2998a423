"""The agent's own ACL tokens, from its configuration or set through the API.

The later change wins. A token that was set through the API stays until the configuration gets a new
token of that kind; one that the agent has had before is not new. With token persistence that also
holds across restarts. A token that the cluster has issued to this host applies where there is none,
or where there is one that it has replaced.

Source: names of Consul 1.8, as observed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from hmac import compare_digest
from pathlib import Path
from typing import Final

import structlog
from msgspec.structs import replace

from lictor.registry.config.security import ACLTokens
from lictor.registry.errors import NotFound, RegistryError
from lictor.registry.model.hosts import service_tokens
from lictor.runtime.interfaces import Disk

from .token_store import History, TokenStore, digest

log = structlog.get_logger("agent")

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

NAMES: Final = tuple(dict.fromkeys(KINDS.values()))


class AgentTokens:
    """The current tokens. Each of ``listeners`` is called with the name of one that changed."""

    def __init__(self, given: ACLTokens, disk: Disk, directory: Path | None = None) -> None:
        """``directory`` is ``None`` without persistence. Raises OSError for an unreadable file."""
        self._disk = disk
        self._store = None if directory is None else TokenStore(disk, directory)
        self._given = given
        self._issued: Mapping[str, str] = {}
        self._superseded: frozenset[str] = frozenset()
        self.services: Mapping[str, str] = {}
        """By service name, the tokens that the cluster has issued to this host."""
        self.root = ""
        """The secret of root's commands, which only this process knows; empty if there is none."""
        self.listeners: list[Callable[[str], None]] = []
        self.on_reread: Callable[[], None] = lambda: None
        """Set by the task that follows the configuration files."""
        persisted, histories = self._store.load() if self._store else ({}, {})
        self._set = {KINDS[kind]: secret for kind, secret in persisted.items() if kind in KINDS}
        """Tokens set through the API, by setting name."""
        self._is_stored = bool(self._set)
        self._histories = {
            name: histories.get(name)
            or History(digest(getattr(given, name)), is_unordered=name in self._set)
            for name in NAMES
        }
        for name in NAMES:
            self._reconcile(name)
        if self._histories != histories:
            _save_or_log(self._saving())

    def _reconcile(self, name: str) -> None:
        """Decide between the configured token and one that was set through the API."""
        history, configured = self._histories[name], getattr(self._given, name)
        seen, by_api = digest(configured), self._set.get(name, configured)
        is_changed = seen != history.configured
        if is_changed:
            self._histories[name] = replace(history.after(history.configured), configured=seen)
        if by_api == configured:
            return
        # Removing a token from the files also removes its copy, but no other token.
        wins = seen not in history.replaced if configured else digest(by_api) == history.configured
        if is_changed and wins:
            self._histories[name] = self._histories[name].after(digest(self._set.pop(name)))
            log.info("changed configuration replaced the token set through the API", kind=name)
        elif configured:
            log.warning(
                "configured token is overridden by one that was set through the API",
                setting=f"acl.tokens.{name}",
                stored_in=str(self._store.path) if self._store else "memory",
                fix="configure a new token, or set this one with `lictor acl set-agent-token`",
            )

    def _now(self, name: str) -> str:
        found: str = self._set.get(name, getattr(self._given, name))
        return self._issued.get(name, found) if found in self._superseded else found

    def set_issued(self, tokens: Mapping[str, str], replaced: Iterable[str]) -> None:
        """Use the cluster's ``tokens`` instead of the secrets ``replaced``, and of missing ones."""
        before = {name: self._now(name) for name in NAMES}
        self._issued, self._superseded = tokens, frozenset(("", *replaced))
        if (services := service_tokens(tokens)) != self.services:
            self.services = services
            self._notify("services")
        for name in NAMES:
            if self._now(name) != before[name]:
                self._notify(name)

    def for_service(self, name: str, given: str) -> str:
        """The host's token for a service or its sidecar, unless ``given`` is another valid one."""
        if given not in self._superseded:
            return given
        issued = self.services
        return issued.get(name) or issued.get(name.removesuffix("-sidecar-proxy"), given)

    def is_root(self, secret: str) -> bool:
        """Whether ``secret`` is :attr:`root`, compared in constant time."""
        return bool(self.root) and compare_digest(ascii(secret), ascii(self.root))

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

    def is_recovery(self, secret: str) -> bool:
        """Whether ``secret`` is :attr:`recovery`, compared in constant time."""
        return bool(own := self.recovery) and compare_digest(ascii(secret), ascii(own))

    @property
    def dns(self) -> str:
        """For DNS."""
        return self._now("dns") or self.default

    @property
    def replication(self) -> str:
        """For ACL replication from the primary datacenter."""
        self.reread()
        return self._now("replication")

    @property
    def registration(self) -> str:
        """For services and checks in configuration files."""
        return self._now("config_file_service_registration")

    @property
    def unordered_agent(self) -> str:
        """The configured agent token, if it may be later than the persisted one; else empty."""
        is_open = self._histories["agent"].is_unordered and self._given.agent != self.agent
        return self._given.agent if is_open else ""

    def cluster_tokens(self) -> dict[str, str]:
        """The secrets that are set, by name, except the recovery token, which no server knows."""
        return {
            name: self._now(name) for name in NAMES if name != "agent_recovery" and self._now(name)
        }

    def reread(self) -> None:
        """Look for new tokens in the configuration files now, as after a denial."""
        self.on_reread()

    def current_default(self) -> str:
        """:attr:`default` after a look at the files: a caller's request cannot be repeated."""
        if self._given.default:
            self.reread()
        return self.default

    def current_dns(self) -> str:
        """The same for :attr:`dns`."""
        self.reread()
        return self.dns

    def apply_config(self, given: ACLTokens) -> None:
        """Apply the tokens that have changed in the configuration."""
        changed = [name for name in NAMES if getattr(self._given, name) != getattr(given, name)]
        before = {name: self._now(name) for name in changed}
        self._given = given
        for name in changed:
            self._reconcile(name)
        if changed and self._store is not None:
            self._disk.run(partial(_save_or_log, self._saving()))
        for name in changed:
            if self._now(name) != before[name]:
                log.info("token updated", kind=name, source="configuration")
                self._notify(name)

    async def change(self, kind: str, secret: str) -> None:
        """Set a token, by any of its names.

        Raises:
            NotFound: ``kind`` is unknown.
            RegistryError: persisting failed; the token is set nevertheless.
        """
        if kind not in KINDS:
            message = f'an agent has no token of the kind "{kind}"'
            raise NotFound(message)
        name = KINDS[kind]
        self._histories[name] = self._histories[name].after(digest(self._now(name)))
        self._set[name], self._is_stored = secret, True
        self._notify(name)
        log.info("token updated", kind=name)
        if self._store is None:
            return
        try:
            await self._disk.run(self._saving())
        except OSError as error:
            raise RegistryError(
                f"the token could not be saved in the data directory: {error}"
            ) from error

    def _saving(self) -> Callable[[], None]:
        """A function that saves the present state. An empty token hides a configured one."""
        if self._store is None:
            return lambda: None
        tokens = {name: one for name, one in self._set.items() if one or getattr(self._given, name)}
        return partial(self._store.save, tokens if self._is_stored else None, dict(self._histories))

    def _notify(self, name: str) -> None:
        for listener in self.listeners:
            listener(name)


def _save_or_log(save: Callable[[], None]) -> None:
    try:
        save()
    except OSError as error:  # the next start comes to the same result
        log.warning("tokens not saved", error=str(error))
