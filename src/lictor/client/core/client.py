"""The operations that are the same on both clients."""

from __future__ import annotations

from collections.abc import Sequence

from .agent import Agent
from .api import API, Async, Driver, Sync, operation, watching
from .balancer import Balancer
from .catalog import Catalog, Health, read_instances
from .config_entries import ConfigEntries
from .history import History
from .intentions import Intentions
from .kv import KV
from .records import Instance
from .requests import Read, get
from .sessions import Sessions
from .steps import Steps


class BaseClient[Mode: (Sync, Async)](API[Mode]):
    """Base class of ``Client`` and ``AsyncClient``."""

    def __init__(self, driver: Driver) -> None:
        super().__init__(driver)
        self.kv: KV[Mode] = KV(driver)
        self.catalog: Catalog[Mode] = Catalog(driver)
        self.health: Health[Mode] = Health(driver)
        self.balancer: Balancer[Mode] = Balancer(driver)
        self.agent: Agent[Mode] = Agent(driver)
        self.sessions: Sessions[Mode] = Sessions(driver)
        self.intentions: Intentions[Mode] = Intentions(driver)
        self.config: ConfigEntries[Mode] = ConfigEntries(driver)
        self.history: History[Mode] = History(driver)

    @operation
    def instances(
        self, service: str, *, tags: Sequence[str] = (), where: str = "", datacenter: str = ""
    ) -> Steps[list[Instance]]:
        """List the passing instances that have all ``tags`` and match the filter ``where``."""
        return get(read_instances(service, tags, where, datacenter, passing=True))

    @watching
    def watch_instances(
        self, service: str, *, tags: Sequence[str] = (), where: str = "", datacenter: str = ""
    ) -> Read[list[Instance]]:
        """Watch what :meth:`instances` returns."""
        return read_instances(service, tags, where, datacenter, passing=True)
