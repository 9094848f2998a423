"""The services and checks of the configuration files.

A reload leaves an unchanged definition alone. Registering it again would reset what no file
describes: the time left of a TTL, the count of failures, and overridden tags.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from lictor.registry.model.definitions import CheckDefinition, ServiceDefinition

from .definitions import service_checks
from .effects import Effects
from .local_state import LocalState
from .mesh.sidecar import sidecars_without_port, with_sidecar
from .registrations import Registrations
from .sync.removals import Entity


class Configured:
    """Keeps the local state equal to the files. ``token`` is for definitions that have none."""

    def __init__(self, local: LocalState, registrations: Registrations, effects: Effects) -> None:
        self._local = local
        self._registrations = registrations
        self._effects = effects
        self._services: dict[str, ServiceDefinition] = {}
        """As they were last registered, without their own token."""
        self.service_ids: set[str] = set()
        """The instances and sidecars of the files, also those that the API has replaced."""

    def remove_others(
        self,
        services: Sequence[ServiceDefinition],
        checks: Sequence[CheckDefinition],
        *,
        now: float,
    ) -> None:
        """Deregister what the files no longer define."""
        local, defined = self._local, self._tokens(services, checks, "")
        for check_id, check in list(local.checks.items()):
            own = check.source == "local" and check.rules is not None
            if own and ("check", check_id) not in defined:
                self._effects.apply(local.remove_check(check_id, now=now), now=now)
        for service_id, service in list(local.services.items()):
            if service.source == "local" and ("service", service_id) not in defined:
                self._effects.apply(local.remove_service(service_id, now=now), now=now)
        self._services = {id_: it for id_, it in self._services.items() if id_ in local.services}

    def register(
        self,
        services: Sequence[ServiceDefinition],
        checks: Sequence[CheckDefinition],
        *,
        token: str,
    ) -> None:
        """Register what is new or changed, or was replaced or removed through the API."""
        changed: set[str] = set()
        self.service_ids = {each.instance_id for it in services for each in with_sidecar(it)}
        ports, sidecars = self._registrations.sidecar_ports, sidecars_without_port(services)
        ports.retain(sidecars.__contains__)
        for service in services:
            bare, parts = replace(service, token=""), self._tokens([service], (), "")
            if self._services.get(service.instance_id) != bare or not all(map(self._has, parts)):
                self._registrations.add_service(service, token=token, source="local")
                self._services[service.instance_id] = bare
                changed.update(id_ for kind, id_ in parts if kind == "service")
        for id_ in sidecars:
            ports.assign(id_, self._local.services[id_].record.port)
        for check in checks:
            if check.service_id in changed or not self._is_registered(check):
                self._registrations.add_check(check, token=check.token or token, source="local")

    def replace_tokens(
        self,
        services: Sequence[ServiceDefinition],
        checks: Sequence[CheckDefinition],
        *,
        token: str,
    ) -> list[Entity]:
        """Give each registered definition its token; return those that had another."""
        return [
            entity
            for entity, secret in self._tokens(services, checks, token).items()
            if self._has(entity) and self._local.set_token(*entity, secret)
        ]

    def _is_registered(self, check: CheckDefinition) -> bool:
        found = self._local.checks.get(check.id or check.name)
        if found is None or found.source != "local" or not isinstance(found.rules, CheckDefinition):
            return False
        return replace(found.rules, token=check.token) == check

    def _has(self, entity: Entity) -> bool:
        kind, id_ = entity
        found = self._local.services.get(id_) if kind == "service" else self._local.checks.get(id_)
        return found is not None and found.source == "local"

    def _tokens(
        self, services: Sequence[ServiceDefinition], checks: Sequence[CheckDefinition], token: str
    ) -> dict[Entity, str]:
        """Everything that the definitions register, with its token."""
        found: dict[Entity, str] = {}
        for service in services:
            for each in with_sidecar(service):
                own = found["service", each.instance_id] = each.token or service.token or token
                found |= {("check", check_id): own for check_id, _ in service_checks(each)}
        for check in checks:
            owner = self._local.services.get(check.service_id)
            inherited = found.get(("service", check.service_id), owner.token if owner else "")
            found["check", check.id or check.name] = check.token or token or inherited
        return found
