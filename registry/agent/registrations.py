"""Validates and expands definitions, and registers them in the local state."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import chain

import msgspec
import structlog

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.errors import NotFound, Refused
from lictor.registry.model.definitions import CheckDefinition, CheckRules, ServiceDefinition
from lictor.registry.model.records import CRITICAL, HealthCheck, NodeService
from lictor.runtime.interfaces import Clock

from .definitions import health_check, node_service, service_checks
from .effects import Effects
from .events import Event
from .identity import AgentIdentity
from .local_quota import Name, size_of_check, size_of_service
from .local_state import LocalCheck, LocalService, LocalState, Source
from .mesh.assigned_ports import AssignedPorts
from .mesh.sidecar import sidecar_id, sidecar_of, with_sidecar
from .origins import origin_in_checks, origin_in_record
from .persistence import CheckFile, PersistedState
from .service_changes import PARTS, ServiceChange, changed
from .validation import (
    check_type,
    validate_addresses,
    validate_check,
    validate_scripts,
    validate_service,
)

log = structlog.get_logger("agent")


def validate_configured(
    identity: AgentIdentity,
    services: Sequence[ServiceDefinition],
    checks: Sequence[CheckDefinition],
) -> None:
    """Validate the definitions of the configuration as registering them would.

    Sidecar ports and the services of standalone checks depend on what else is registered, and are
    not checked.

    Raises:
        InvalidRequest: a definition is invalid.
        Refused: script checks are disabled, or a tagged address is of the wrong IP family.
    """
    rules: list[CheckRules] = [*checks]
    for definition in services:
        validate_service(definition)
        sidecar_of(definition, taken=())
        for each in with_sidecar(definition):
            validate_addresses(each)
            rules += each.all_checks
    for check in checks:
        validate_check(check)
    validate_scripts(
        rules,
        local=True,
        local_allowed=identity.enable_local_script_checks,
        remote_allowed=identity.enable_script_checks,
    )


class Registrations:
    """Registers definitions from the HTTP API and from the configuration."""

    def __init__(
        self,
        identity: AgentIdentity,
        local: LocalState,
        effects: Effects,
        clock: Clock,
        departed: Callable[[], Iterable[NodeService]],
    ) -> None:
        """``departed`` gives the deregistered instances that the catalog still has."""
        self._departed = departed
        self.identity = identity
        """Replaced on reload."""
        self._local = local
        self._effects = effects
        self._clock = clock
        self.sidecar_ports = AssignedPorts()
        """Those of configured services. A registration through the API is stored with its port."""

    def _apply(self, events: Sequence[Event]) -> None:
        self._effects.apply(events, now=self._clock.now())

    def validate(
        self, services: Sequence[ServiceDefinition], checks: Sequence[CheckDefinition]
    ) -> None:
        """See :func:`validate_configured`."""
        validate_configured(self.identity, services, checks)

    def add_service(
        self,
        definition: ServiceDefinition,
        *,
        token: str,
        source: Source,
        replace_existing_checks: bool = False,
        caller: str | None = None,
        origin: str = "",
    ) -> list[LocalService]:
        """Register or replace an instance, its checks and its sidecar; return the new instances.

        ``token`` is for a definition that has none; ``caller`` is the request's token, if any.

        Raises:
            InvalidRequest: the definition is invalid.
            Refused: as for :meth:`validate`, or no port is left for the sidecar, or no memory.
        """
        validate_service(definition)
        sidecar = self._sidecar(definition)
        definitions = [definition] if sidecar is None else [definition, sidecar]
        for each in definitions:
            validate_addresses(each)
            self._allow_scripts(each.all_checks, source)
        if source == "remote":
            self._require_room(definitions, token)
        known = {
            each.instance_id for each in definitions if each.instance_id in self._local.services
        }
        for each in definitions:
            self._effects.authorized(each.instance_id, caller)
            service = LocalService(
                record=node_service(each),
                token=each.token or token,
                source=source,
                sidecar=each is sidecar,
                inherited=_inherited_parts(definition) if each is sidecar else None,
                origin=origin,
            )
            self._put_service(
                service, service_checks(each), replace_existing_checks=replace_existing_checks
            )
        services = (self._local.services[each.instance_id] for each in definitions)
        return [service for service in services if service.record.id not in known]

    def _require_room(self, definitions: Sequence[ServiceDefinition], default_token: str) -> None:
        sizes: dict[Name, int] = {}
        for each in definitions:
            record, token = node_service(each), each.token or default_token
            sizes["service", record.id] = size_of_service(record, token)
            for check_id, rules in service_checks(each):
                check = self._check_record(check_id, rules, record)
                sizes["check", check_id] = size_of_check(check, rules, token)
        self._local.quota.require_room(sizes, definitions[0].token or default_token)

    def _sidecar(self, definition: ServiceDefinition) -> ServiceDefinition | None:
        requested = definition.connect.sidecar_service if definition.connect else None
        if requested is None:
            return None
        own = sidecar_id(definition.instance_id)
        services = self._local.services
        current = services.get(own)
        ports = range(self.identity.sidecar_min_port, self.identity.sidecar_max_port + 1)
        port = current.record.port if current and current.sidecar else 0
        reserved = self.sidecar_ports.by_id
        taken: set[int] = set()
        if not requested.port and port not in ports:  # at most once for each port of the range
            taken = {each.record.port for name, each in services.items() if name != own}
            taken.update(other for name, other in reserved.items() if name != own)
            port = reserved.get(own) or self._advertised_port(definition, ports, taken)
        return sidecar_of(
            definition, taken=taken, current=0 if port in taken else port, ports=ports
        )

    def _advertised_port(self, service: ServiceDefinition, ports: range, taken: set[int]) -> int:
        """A free port that the catalog has for a sidecar of ``service``, else one that it lacks.

        During an outage, callers cannot learn of any other. It is 0 if there is neither.
        """
        meta = (service.meta or {}).items()  # two versions must not swap their traffic
        departed = sorted(self._departed(), key=lambda it: not meta <= (it.meta or {}).items())
        listed = {each.port: each.proxy.destination_service_name for each in departed}
        own = (port for port, name in listed.items() if name == service.name and port in ports)
        unlisted = (port for port in ports if port not in listed)
        return next((port for port in chain(own, unlisted) if port not in taken), 0)

    def _put_service(
        self,
        service: LocalService,
        checks: Sequence[tuple[str, CheckRules]],
        *,
        replace_existing_checks: bool,
    ) -> None:
        now, record = self._clock.now(), service.record
        if replace_existing_checks:
            named = {check_id for check_id, _ in checks}
            for old in self._local.checks_of(record.id):
                if old.record.check_id not in named:
                    self._apply(self._local.remove_check(old.record.check_id, now=now))
        self._apply(self._local.add_service(service, now=now))
        for check_id, rules in checks:
            self._put_check(check_id, rules, record, token=service.token, source=service.source)

    def origin_of(self, service_id: str) -> str:
        """Where a program that keeps the instance registered has its definition; may be empty."""
        service = self._local.services[service_id]
        owner_id = service.record.proxy.destination_service_id if service.sidecar else service_id
        check_names = (check.record.name for check in self._local.checks_of(owner_id))
        return origin_in_record(service.record) or service.origin or origin_in_checks(check_names)

    def with_sidecar(self, service_id: str) -> list[LocalService]:
        """An instance, and the sidecar that was registered with it if there is one."""
        services = self._local.services
        sidecar = services.get(sidecar_id(service_id))
        return [services[service_id], *([sidecar] if sidecar and sidecar.sidecar else [])]

    def change_service(self, service_id: str, change: ServiceChange, *, caller: str) -> None:
        """Change an instance's tags and metadata, and those that its sidecar has from it.

        Checks and tokens stay. Nothing is changed if it raises.

        Raises:
            InvalidRequest: the instance or its sidecar would have invalid metadata.
            TooLarge: one of them would exceed a limit.
            Refused: no memory is left.
        """
        service, *sidecars = self.with_sidecar(service_id)
        results = [self._changed(service, change)]
        for sidecar in sidecars:
            parts = sidecar.inherited
            if parts is None:
                parts = _equal_parts(service.record, sidecar.record)
            known = msgspec.structs.replace(sidecar, inherited=parts)
            if (result := self._changed(known, change.only(parts))) != sidecar:
                results.append(result)
        sizes: dict[Name, int] = {}
        for result in results:
            sizes["service", result.record.id] = size_of_service(result.record, result.token)
            for check in self._local.checks_of(result.record.id):
                record = msgspec.structs.replace(check.record, service_tags=result.record.tags)
                sizes["check", record.check_id] = size_of_check(record, check.rules, check.token)
        self._local.quota.require_room(sizes, service.token)
        for result in results:
            self._effects.authorized(result.record.id, caller)
            self._apply(self._local.change_service(result, now=self._clock.now()))

    def _changed(self, service: LocalService, change: ServiceChange) -> LocalService:
        checks = len(self._local.checks_of(service.record.id))
        record = changed(service.record, change, checks=checks)
        return msgspec.structs.replace(service, record=record)

    def take_tags(self, service_id: str, tags: tuple[str, ...] | None) -> None:
        """Adopt the catalog's tags for a service with ``enable_tag_override``."""
        service = self._local.services[service_id]
        record = msgspec.structs.replace(service.record, tags=tags)
        service = msgspec.structs.replace(service, record=record)
        self._apply(self._local.add_service(service, now=self._clock.now()))

    def add_check(
        self, definition: CheckDefinition, *, token: str, source: Source, caller: str | None = None
    ) -> list[LocalCheck]:
        """Register or replace a check; return it if it is new. ``caller`` is as for a service.

        Raises:
            InvalidRequest: the definition is invalid.
            NotFound: the service of a remote check is not registered.
            Refused: script checks are disabled, or the service of a local check is not registered.
        """
        validate_check(definition)
        service: NodeService | None = None
        if definition.service_id:
            found = self._local.services.get(definition.service_id)
            if found is None:
                # a check in the agent's files fails a reload, for which a 404 would mislead
                raise (NotFound if source == "remote" else Refused)(
                    phrases.NO_CHECKED_SERVICE.format(id=definition.service_id),
                    code=ErrorCode.UNKNOWN_SERVICE,
                )
            service, token = found.record, token or found.token
        self._allow_scripts([definition], source)
        check_id = definition.id or definition.name
        if source == "remote":
            record = self._check_record(check_id, definition, service)
            size_bytes = size_of_check(record, definition, token)
            self._local.quota.require_room({("check", check_id): size_bytes}, token)
        is_new = check_id not in self._local.checks
        self._effects.authorized(definition.service_id, caller)
        self._put_check(check_id, definition, service, token=token, source=source)
        return [self._local.checks[check_id]] if is_new else []

    def roll_back(self, added: Iterable[LocalService | LocalCheck]) -> None:
        """Remove what :meth:`add_service` or :meth:`add_check` added, unless it was replaced."""
        now = self._clock.now()
        for each in added:
            if isinstance(each, LocalCheck):
                check_id = each.record.check_id
                if self._local.checks.get(check_id) is each:
                    self._apply(self._local.remove_check(check_id, now=now))
            elif self._local.services.get(each.record.id) is each:
                self._apply(self._local.remove_service(each.record.id, now=now))

    def _put_check(
        self,
        check_id: str,
        rules: CheckRules,
        service: NodeService | None,
        *,
        token: str,
        source: Source,
    ) -> None:
        record = self._check_record(check_id, rules, service)
        now = self._clock.now()
        self._apply(self._local.add_check(record, rules, now=now, token=token, source=source))

    def _check_record(
        self, check_id: str, rules: CheckRules, service: NodeService | None
    ) -> HealthCheck:
        return health_check(
            check_id, rules, check_type(rules), node=self.identity.node_name, service=service
        )

    def without_refused(self, persisted: PersistedState) -> tuple[PersistedState, list[str]]:
        """The persisted state without script checks that are now disabled, and their ids."""
        allowed: list[CheckFile] = []
        refused: list[str] = []
        for known in persisted.checks:
            try:
                self._allow_scripts([known.chk_type] if known.chk_type else [], known.source)
            except Refused as error:
                log.warning("check not restored", check=known.check.check_id, error=str(error))
                refused.append(known.check.check_id)
            else:
                allowed.append(known)
        return msgspec.structs.replace(persisted, checks=allowed), refused

    def _allow_scripts(self, checks: Sequence[CheckRules], source: Source) -> None:
        validate_scripts(
            checks,
            local=source == "local",
            local_allowed=self.identity.enable_local_script_checks,
            remote_allowed=self.identity.enable_script_checks,
        )


def _inherited_parts(definition: ServiceDefinition) -> tuple[str, ...]:
    """The parts that the sidecar in ``definition`` does not define itself."""
    sidecar = with_sidecar(definition)[1]
    return tuple(part for part in PARTS if not getattr(sidecar, part))


def _equal_parts(service: NodeService, sidecar: NodeService) -> tuple[str, ...]:
    """The parts that a sidecar is taken to inherit, if Consul or an earlier release stored it."""
    return tuple(
        part
        for part in PARTS
        if (getattr(service, part) or None) == (getattr(sidecar, part) or None)
    )


def restore(
    persisted: PersistedState, local: LocalState, node: str, *, now: float, wall: float
) -> list[Event]:
    """Register what was on disk. ``wall`` is in seconds since the Unix epoch."""
    events: list[Event] = []
    for each in persisted.services:
        service = LocalService(
            record=each.service,
            token=each.token,
            source=each.source,
            sidecar=each.locally_registered_as_sidecar,
            inherited=each.inherited,
            origin=each.origin,
        )
        events += local.add_service(service, now=now)
    for known in persisted.checks:
        check = known.check
        if check.service_id and check.service_id not in local.services:
            log.warning("check dropped, its service is missing", check=check.check_id)
            continue
        tags = local.services[check.service_id].record.tags if check.service_id else None
        # Critical until it has run: the service may have died while the agent was down.
        record = msgspec.structs.replace(
            check, node=node, status=CRITICAL, output="", service_tags=tags
        )
        events += local.add_check(
            record, known.chk_type, now=now, token=known.token, source=known.source
        )
    for state in persisted.states:
        remaining = state.expires - wall
        events += local.restore(
            state.check_id, state.status, state.output, remaining=remaining, now=now
        )
    return events
