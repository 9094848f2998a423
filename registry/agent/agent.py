"""The local agent: registers services and checks, runs the checks, and syncs the catalog.

This driver owns the tasks and files; the decisions are in ``validation``, ``sidecar``,
``local_state`` and ``sync.plan``. Errors map to statuses: :class:`InvalidRequest` is
400, :class:`NotFound` 404, :class:`Refused` 500. A ``token`` is that of the request, already
authorized by the HTTP layer; catalog writes use it.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Coroutine, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec
import structlog
from msgspec.structs import replace

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.backend.interface import Registry
from lictor.registry.client.servers_default import ServersDefault
from lictor.registry.errors import (
    InvalidRequest,
    NoLeader,
    NotFound,
    Refused,
    RegistryError,
    Unavailable,
)
from lictor.registry.model.definitions import CheckDefinition, ServiceDefinition
from lictor.registry.model.records import (
    CRITICAL,
    NODE_MAINTENANCE,
    PASSING,
    SERF_HEALTH,
    SERVICE_MAINTENANCE_PREFIX,
    WARNING,
    HealthCheck,
    NodeService,
)
from lictor.registry.model.responses import listed_check
from lictor.registry.model.server_tags import RESTART_GRACE
from lictor.runtime.interfaces import Runtime
from lictor.runtime.tasks import cancel_and_wait

from .acl.tokens import AgentTokens
from .checks.kinds import Probers
from .checks.probers import real_probers
from .checks.result import CheckResult, cut, readable
from .checks.runner import Runner
from .configured import Configured
from .content_hash import fingerprint
from .effects import Effects
from .events import Event
from .heartbeats import with_restarted_ttls
from .identity import AgentIdentity
from .local_state import LocalCheck, LocalService, LocalState
from .mesh.assigned_ports import catalog_ports
from .mesh.exposed_checks import ExposedChecks, ExposedPaths
from .mesh.lost_streams import LostStreams
from .mesh.proxy_listeners import ProxyListeners
from .mesh.sidecar import registered_target, sidecars_without_port
from .origins import refuse_origin
from .persistence import PersistedState, Persistence
from .registrations import Registrations, restore
from .responses import AgentService, LocalHealth, agent_service, local_health_check
from .service_changes import ServiceChange
from .sync.anti_entropy import AntiEntropy
from .sync.first_results import FirstResults

log = structlog.get_logger("agent")

SYNC_GRACE: Final = 0.5
"""Seconds that a registration waits for the catalog sync; it succeeds either way."""

OVERRIDE_TIMEOUT: Final = 5.0
"""Seconds that a change waits for the catalog's tags of a service with ``enable_tag_override``."""

PERSIST_TIMEOUT: Final = 30.0
"""Seconds that a registration waits for the agent's disk."""

RELOAD_GRACE: Final = 3.0
"""The same for a reload."""
MAX_REFUSALS: Final = 10
DENIAL_ADVICE: Final = "; give its definition a `token` that may write the service"

WITHDRAWAL_TIMEOUT: Final = 10.0
"""Seconds that a shutdown of the host waits for the servers."""
WITHDRAWAL_DELAY: Final = 3.0
"""Seconds in which callers learn of a withdrawal, and their open requests end."""
MAX_VOIDED_NODE_TTL: Final = 300.0
"""Seconds. A node's check with a longer TTL, as of a nightly job, keeps its status over a shutdown.
Otherwise all of the host's services would wait for its next heartbeat."""
SHUTDOWN_REASON: Final = "The host has shut down. The next start of its agent ends this."

DEFAULT_WAIT: Final = 300.0
MAX_WAIT: Final = 600.0


class Agent:
    """The services and checks of one agent, and their sync to the catalog."""

    def __init__(
        self,
        identity: AgentIdentity,
        runtime: Runtime,
        registry: Registry,
        *,
        data_dir: Path | None = None,
        probers: Probers | None = None,
        tokens: AgentTokens | None = None,
    ) -> None:
        """``registry`` acts with the agent token; ``tokens`` is ``None`` when ACLs are disabled."""
        self.identity = identity
        self._runtime = runtime
        self.servers_default = ServersDefault(runtime, None)
        self._registry = registry
        self._clock = runtime.clock
        self.local = LocalState(
            identity.node_name,
            memory_bytes=runtime.memory_limit(),
            output_deferral=identity.check_update_interval,
            discard_output=identity.discard_check_output,
            rng=runtime.rng,
        )
        self._persistence = Persistence(runtime.disk, data_dir) if data_dir else None
        ports = range(identity.expose_min_port, identity.expose_max_port + 1)
        self._exposed = ExposedChecks(self.local, ports, runtime.clock.now)
        self._runner = Runner(
            runtime,
            probers or real_probers(runtime.clock),
            registry,
            self._ran,
            output_max_size=identity.check_output_max_size,
            routed=self._exposed.routed,
            fallback=partial(registered_target, self.local)
            if identity.serves_other_networks
            else None,
            is_critical=lambda check_id: self.local.checks[check_id].record.status == CRITICAL,
        )
        self.sync = AntiEntropy(
            identity.node,
            self.local,
            registry,
            runtime.clock,
            runtime.rng,
            overridden=self._take_tags,
            default_token=None if tokens is None else lambda: tokens.default,
        )
        self._tokens = tokens
        self._effects = Effects(
            self.local, self._runner, self.sync, self._persistence, self._exposed
        )
        self._registrations = Registrations(
            identity, self.local, self._effects, runtime.clock, self.sync.departed
        )
        self._configured = Configured(self.local, self._registrations, self._effects)
        self.proxy_listeners = ProxyListeners(
            self.local, self._effects, self._persistence, runtime.clock
        )
        self.lost_streams = LostStreams(
            self.local, self.proxy_listeners, runtime.clock, self._effects.save_leases
        )
        self._tasks: list[asyncio.Task[None]] = []
        self._was_serving: set[str] = set()
        """Until the first sync: the TTL checks that did not fail when the agent stopped."""
        self._syncing: asyncio.Task[None] | None = None
        self._ttl_extension = 0.0
        self._is_host_stopping = False
        self._is_withdrawn = False
        """Whether the node's maintenance is that of a shutdown."""

    # Lifecycle

    async def start(
        self,
        services: Sequence[ServiceDefinition] = (),
        checks: Sequence[CheckDefinition] = (),
        *,
        has_run: bool = False,
        replaces_consul: bool = False,
    ) -> None:
        """Load the persisted and configured definitions, then start checks and anti-entropy.

        ``has_run`` says that the data directory is not new. Such an agent, and one that
        ``replaces_consul``, runs every check before its first sync, so that healthy instances stay
        in discovery.

        Raises:
            RegistryError: a configured definition is invalid.
        """
        later = None if self._persistence is None else await self._restore(self._persistence)
        if later is not None:
            await self._restore_ports(later, sidecars_without_port(services) if has_run else [])
        await self._load(services, checks)
        if later is not None:
            self._resume(later)
            self._resume_configured_ttls(later)
        first = FirstResults(
            self.local, self._runner, self.sync, self._clock, all_checks=has_run or replaces_consul
        )
        self._begin(first.probe(), "first probes")
        self._syncing = self._begin(self._run_sync(first), "sync")
        self._begin(self.run_deadlines(), "deadlines")
        self._begin(self.proxy_listeners.run_sweeps(), "proxy listeners")
        self._begin(self._effects.run_retries(self._clock), "file retries")

    async def _run_sync(self, first: FirstResults) -> None:
        await first.wait(self._was_serving)
        self._was_serving.clear()
        await self.sync.run_sync()

    def extend_ttls(self) -> None:
        """Store the TTL checks with more time: no heartbeat can arrive during a restart."""
        self._ttl_extension = RESTART_GRACE
        self._save_ttls()

    def _save_ttls(self) -> None:
        for check_id, check in self.local.checks.items():
            if check.record.status != CRITICAL and check.ttl_at is not None:
                self._save_ttl(check_id, check.ttl_at - self._clock.now())

    def _save_ttl(self, check_id: str, remaining: float) -> None:
        expires = self._clock.wall() + remaining + self._ttl_extension
        check = self.local.checks[check_id]
        if self._is_host_stopping and (check.record.service_id or check.ttl <= MAX_VOIDED_NODE_TTL):
            expires = 0.0
        self._effects.save_state(check_id, expires=expires)

    async def withdraw(self) -> None:
        """Put the node into maintenance until the next start, and wait for callers to notice."""
        clock, now = self._clock, self._clock.now()
        self._is_host_stopping = True
        self._save_ttls()
        if not self.local.services or NODE_MAINTENANCE in self.local.checks:
            return
        self._is_withdrawn = True
        token = self._tokens.agent if self._tokens is not None else ""
        events = self.local.start_maintenance("", SHUTDOWN_REASON, now=now, token=token)
        self._effects.apply(events, now=now, known=True)  # which keeps it off the disk
        if await self.sync.settle_node(within=WITHDRAWAL_TIMEOUT):
            log.info("services withdrawn: the host shuts down")
            await clock.sleep(WITHDRAWAL_DELAY)
        else:
            log.warning("services not withdrawn: the servers did not accept the change")

    async def retire(self) -> None:
        """Stop syncing: this node is about to be removed from the catalog."""
        if self._syncing is not None:
            self._syncing.cancel()
            await asyncio.wait({self._syncing})

    async def close(self) -> None:
        """Stop every check and task, and flush pending files."""
        await cancel_and_wait(*self._tasks)
        await self._runner.close()
        await self._effects.flush_or_log()

    async def reload(
        self,
        services: Sequence[ServiceDefinition],
        checks: Sequence[CheckDefinition],
        *,
        identity: AgentIdentity | None = None,
    ) -> None:
        """Apply the definitions of a reloaded configuration; checks retain their health by id.

        Only the node metadata and the script and output settings of ``identity`` take effect.

        Raises:
            RegistryError: a definition is invalid. Nothing was changed, unless a check lacks its
            service or a sidecar finds no port.
        """
        self._registrations.validate(services, checks)
        self._configured.remove_others(services, checks, now=self._clock.now())
        if identity is not None:
            self.identity = self._registrations.identity = identity
            self.local.discard_output = identity.discard_check_output
            self.sync.node = identity.node
        await self._load(services, checks)
        self.sync.request()

    async def _load(
        self, services: Sequence[ServiceDefinition], checks: Sequence[CheckDefinition]
    ) -> None:
        token = self._tokens.registration if self._tokens is not None else ""
        self._configured.register(self._with_issued_tokens(services), checks, token=token)
        self.replace_tokens(services, checks)
        await self._effects.flush()

    def replace_tokens(
        self, services: Sequence[ServiceDefinition], checks: Sequence[CheckDefinition]
    ) -> None:
        """Sync the configured definitions with the tokens that they have now."""
        token = self._tokens.registration if self._tokens is not None else ""
        services = self._with_issued_tokens(services)
        changed = self._configured.replace_tokens(services, checks, token=token)
        for id_, each in list(self.local.services.items()):
            if self._tokens is not None and each.token:  # the cluster may have replaced it
                current = self._tokens.for_service(each.record.name, each.token)
                if self.local.set_token("service", id_, current):
                    changed.append(("service", id_))
        for kind, id_ in changed:
            log.info("token updated", kind=kind, id=id_)
            self.sync.registered(kind, id_)
            self.sync.request()

    def _with_issued_tokens(
        self, services: Sequence[ServiceDefinition]
    ) -> Sequence[ServiceDefinition]:
        if (tokens := self._tokens) is None:
            return services
        return [replace(it, token=tokens.for_service(it.name, it.token)) for it in services]

    async def refused_services(self) -> list[str]:
        """Sync, and describe each service of the configuration files that the servers refuse."""
        ids = [id_ for id_, each in self.local.services.items() if each.source == "local"]
        if self.sync.faults_of(ids):  # a policy may have changed
            self.sync.request_full()
        if ids:
            await self.sync.settle(within=RELOAD_GRACE)
        return [
            f"the servers refused the {it.detail}{DENIAL_ADVICE if it.kind == 'denied' else ''}"
            for it in self.sync.faults_of(ids)[:MAX_REFUSALS]
        ]

    async def run_deadlines(self) -> None:
        """Handle expired deadlines and flush pending files, until cancelled."""
        while True:
            moved = self._effects.moved
            moved.clear()
            self._apply(self.local.expire(now=self._clock.now()))
            await self._effects.flush_or_log()
            if not moved.is_set():
                await self._clock.wait(moved, until=self.local.next_deadline())

    def _begin(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        task = asyncio.get_running_loop().create_task(work, name=f"agent {name}")
        task.add_done_callback(_log_end)
        self._tasks.append(task)
        return task

    # Services

    async def register_service(
        self,
        definition: ServiceDefinition,
        *,
        replace_existing_checks: bool = False,
        token: str = "",
        origin: str = "",
    ) -> None:
        """``PUT /v1/agent/service/register``: register or replace an instance, and its sidecar.

        ``replace_existing_checks`` removes its checks that are not in ``definition``. ``token`` is
        used if the definition has none. With an ``origin``, :meth:`change_service` refuses it.

        Raises:
            InvalidRequest: the definition is invalid.
            Refused: script checks are disabled, or no port is left for the sidecar.
            RegistryError: persisting failed; new entries are rolled back.
        """
        added = self._registrations.add_service(
            definition,
            token=readable(token),
            caller=readable(token),
            source="remote",
            replace_existing_checks=replace_existing_checks,
            origin=readable(origin),
        )
        await self._settle(added)

    async def take_overridden_tags(self, service_id: str, change: ServiceChange) -> None:
        """Read the catalog's tags before ``change``, which would write outdated ones over them.

        Only an instance or a sidecar with ``enable_tag_override`` needs that.

        Raises:
            NotFound, Refused: as for :meth:`change_service`.
            NoLeader: ``change`` has tags, and the catalog cannot be read.
        """
        self._require_changeable(service_id)
        services = self._registrations.with_sidecar(service_id)
        if not any(service.record.enable_tag_override for service in services):
            return
        self.sync.request_full()
        is_read = await self.sync.settle(within=OVERRIDE_TIMEOUT) and not self.sync.failures
        if change.has_tags and not is_read:
            raise NoLeader(
                f'{phrases.NO_LEADER}: with EnableTagOverride, the tags of "{service_id}" are '
                "those in the catalog, which this agent cannot read now"
            )

    async def change_service(
        self, service_id: str, change: ServiceChange, *, token: str = ""
    ) -> NodeService:
        """``PUT /v1/lictor/agent/service/:id``: apply a valid ``change``; return the new record.

        Raises:
            NotFound: the instance does not exist.
            Refused: a file or a program would register it again, or no memory is left.
            InvalidRequest, TooLarge: the result is beyond what a registration may have.
            RegistryError: persisting failed; the change is in effect, and is written later.
        """
        self._require_changeable(service_id)
        self._registrations.change_service(service_id, change, caller=readable(token))
        record = self.local.services[service_id].record
        await self._settle()
        return record

    def _require_changeable(self, service_id: str) -> None:
        if service_id not in self.local.services:
            raise NotFound(f'this agent has no service with the ID "{service_id}"')
        if service_id in self._configured.service_ids:
            service = self.local.services[service_id]
            owner_id = service.record.proxy.destination_service_id if service.sidecar else ""
            file = self.identity.service_files.get(owner_id or service_id)
            place = f"the agent's file {file}" if file else "the agent's configuration"
            refuse_origin(service_id, f"{place}, which `lictor reload` applies")
        refuse_origin(service_id, self._registrations.origin_of(service_id))

    async def deregister_service(self, service_id: str, *, token: str = "") -> None:
        """``PUT /v1/agent/service/deregister/:id``: also removes its checks and its sidecar.

        An unknown id is no error; an empty one raises Refused.
        """
        if not service_id:
            raise Refused("the service ID is empty")
        self._effects.remove_service(service_id, now=self._clock.now(), caller=readable(token))
        await self._settle()

    def services(self) -> dict[str, AgentService]:
        """``GET /v1/agent/services``: every instance by id."""
        here = self.identity.datacenter
        services = self.local.services.items()
        return {name: agent_service(each.record, here) for name, each in services}

    def record_of(self, service_id: str) -> NodeService | None:
        """The record of an instance; ``None`` for an unknown id."""
        found = self.local.services.get(service_id)
        return None if found is None else found.record

    def name_of(self, service_id: str) -> str | None:
        """The service name of an instance; ``None`` for an unknown id."""
        found = self.local.services.get(service_id)
        return None if found is None else found.record.name

    def owner_of(self, check_id: str) -> str | None:
        """The name of a check's service; empty for a node check.

        ``None`` if the check does not exist and its id is not reserved.
        """
        found = self.local.checks.get(check_id)
        if found is not None:
            service_id = found.record.service_id
            return self.name_of(service_id) if service_id else ""
        if check_id in {SERF_HEALTH, NODE_MAINTENANCE}:
            return ""
        if check_id.startswith(SERVICE_MAINTENANCE_PREFIX):
            return self.name_of(check_id.removeprefix(SERVICE_MAINTENANCE_PREFIX))
        return None

    async def service(self, service_id: str, *, hash_: str = "", wait: float = 0.0) -> AgentService:
        """``GET /v1/agent/service/:id``: an instance with its content hash.

        With ``hash_`` it blocks until the hash differs, for at most ``wait`` seconds (0: five
        minutes; capped at ten).

        Raises:
            NotFound: the instance does not exist, or was deregistered during the wait.
        """
        limit = min(wait, MAX_WAIT) if wait > 0 else DEFAULT_WAIT
        until = self._clock.now() + limit
        while True:
            found = self.local.services.get(service_id)
            if found is None:
                raise NotFound(f'this agent has no service with the ID "{service_id}"')
            shown = agent_service(found.record, self.identity.datacenter)
            shown = msgspec.structs.replace(
                shown,
                content_hash=fingerprint(shown),
                node_locality=self.identity.locality if shown.proxy else None,
            )
            if not hash_ or shown.content_hash != hash_:
                return shown
            if not await self._clock.wait(self._effects.watch(service_id), until=until):
                return shown

    # Checks

    async def register_check(self, definition: CheckDefinition, *, token: str = "") -> None:
        """``PUT /v1/agent/check/register``: register or replace a check, retaining its health.

        Raises:
            InvalidRequest: the definition is invalid.
            NotFound: its service is not registered.
            Refused: script checks are disabled.
            RegistryError: persisting failed; a new check is rolled back.
        """
        caller = readable(token)
        added = self._registrations.add_check(
            definition, token=definition.token or caller, source="remote", caller=caller
        )
        await self._settle(added)

    async def deregister_check(self, check_id: str, *, token: str = "") -> None:
        """``PUT /v1/agent/check/deregister/:id``; raises Refused only for an empty id."""
        if not check_id:
            raise Refused("the check ID is empty")
        if (check := self.local.checks.get(check_id)) is not None:
            self.sync.authorized(check.record.service_id, readable(token))
        self._apply(self.local.remove_check(check_id, now=self._clock.now()))
        await self._settle()

    async def update_ttl(self, check_id: str, status: str, output: str, *, token: str = "") -> None:
        """``PUT /v1/agent/check/{pass,warn,fail,update}/:id``: update a TTL check.

        Raises:
            InvalidRequest: ``status`` is invalid.
            Refused: the check does not exist, or has no TTL.
        """
        if status not in {PASSING, WARNING, CRITICAL}:
            raise InvalidRequest(f'Status is "{status}"; use passing, warning or critical')
        check = self.local.checks.get(check_id)
        if check is None or check.rules is None or not check.ttl:
            raise Refused(
                f'CheckID "{check_id}" {phrases.NO_TTL_CHECK}', code=ErrorCode.UNKNOWN_CHECK
            )
        shown = cut(output, self._runner.limit(check.rules))
        before = check.record.status
        self.sync.authorized(check.record.service_id, readable(token))
        self._apply(self.local.renew(check_id, status, shown, now=self._clock.now()))
        self._save_ttl(check_id, check.ttl)
        if status != before:
            await self.sync.settle(within=SYNC_GRACE)

    def checks(self) -> dict[str, HealthCheck]:
        """``GET /v1/agent/checks``: the current state of every check, by id."""
        listed = {name: listed_check(check.record) for name, check in self.local.checks.items()}
        return listed | {
            name: msgspec.structs.replace(check, exposed_port=port)
            for name, check in listed.items()
            if (port := self._exposed.port(name))
        }

    def exposed_checks(self, proxy_id: str, *, central: bool) -> ExposedPaths:
        """``GET /v1/lictor/exposed-checks/:id``; ``central`` if a config entry exposes checks."""
        self._exposed.update(proxy_id, central=central)
        return {"Paths": self._exposed.paths(proxy_id), "AgentAddress": self.identity.address}

    def _take_tags(self, service_id: str, tags: tuple[str, ...] | None) -> None:
        self._registrations.take_tags(service_id, tags)

    def _ran(self, check_id: str, verdict: CheckResult) -> None:
        now, output = self._clock.now(), readable(verdict.output)
        self._apply(self.local.report(check_id, verdict.status, output, now=now))

    def counts(self) -> dict[str, str]:
        """``Stats.agent`` of ``/v1/agent/self``; monitors are script checks."""
        kinds = Counter(check.record.type for check in self.local.checks.values())
        return {
            "check_monitors": str(kinds["script"]),
            "check_ttls": str(kinds["ttl"]),
            "checks": str(len(self.local.checks)),
            "services": str(len(self.local.services)),
        }

    # Maintenance and local health

    async def service_maintenance(
        self, service_id: str, *, enable: bool, reason: str = "", token: str = ""
    ) -> None:
        """``PUT /v1/agent/service/maintenance/:id``: set maintenance mode; idempotent.

        Raises:
            InvalidRequest: the id is empty.
            NotFound: the instance does not exist.
        """
        if not service_id:
            raise InvalidRequest("the service ID is empty")
        if service_id not in self.local.services:
            raise NotFound(f'this agent has no service with the ID "{service_id}"')
        await self._maintain(service_id, enable=enable, reason=reason, token=readable(token))

    async def node_maintenance(self, *, enable: bool, reason: str = "", token: str = "") -> None:
        """``PUT /v1/agent/maintenance``: the whole node; idempotent."""
        await self._maintain("", enable=enable, reason=reason, token=readable(token))

    async def _maintain(self, service_id: str, *, enable: bool, reason: str, token: str) -> None:
        now, reason = self._clock.now(), readable(reason)
        self.sync.authorized(service_id, token)
        if enable and not service_id and self._is_withdrawn:  # the caller's must be persisted
            self._is_withdrawn = False
            self._apply(self.local.stop_maintenance("", now=now))
        if enable:
            self._apply(self.local.start_maintenance(service_id, reason, now=now, token=token))
        else:
            self._apply(self.local.stop_maintenance(service_id, now=now))
        await self._settle()

    def local_health(self, service_id: str) -> LocalHealth | None:
        """``GET /v1/agent/health/service/id/:id``, node checks included; ``None`` if unknown."""
        found = self.local.services.get(service_id)
        if found is None:
            return None
        status, checks = self.local.health_of(service_id)
        return LocalHealth(
            aggregated_status=status,
            service=agent_service(found.record, self.identity.datacenter),
            checks=tuple(local_health_check(check) for check in checks),
        )

    def local_health_by_name(self, name: str) -> list[LocalHealth]:
        """``GET /v1/agent/health/service/name/:name``: every instance of the name, by id."""
        ids = (key for key, each in self.local.services.items() if each.record.name == name)
        return [health for key in sorted(ids) if (health := self.local_health(key)) is not None]

    def _apply(self, events: Sequence[Event]) -> None:
        self._effects.apply(events, now=self._clock.now())

    async def _settle(self, added: Sequence[LocalService | LocalCheck] = ()) -> None:
        """Persist a change, then wait briefly for the catalog sync.

        If persisting fails, ``added`` is rolled back: it would not survive a restart.
        """
        try:
            async with self._clock.timeout(PERSIST_TIMEOUT):
                await self._effects.flush()
        except TimeoutError as error:
            self._effects.retry_if_failed()
            raise Unavailable(
                "timed out waiting for this agent's disk; the change is in effect, "
                "but may not survive a restart"
            ) from error
        except RegistryError:
            self._registrations.roll_back(added)
            raise
        await self.sync.settle(within=SYNC_GRACE)

    # Restoring

    async def _restore(self, files: Persistence) -> PersistedState:
        """Register what is on disk; return the checks whose service the configuration must add."""
        persisted = await self._runtime.disk.run(files.load)
        persisted, refused = self._registrations.without_refused(persisted)
        persisted = with_restarted_ttls(persisted, wall=self._clock.wall())
        if self._tokens is not None:
            self.sync.removals.restore(persisted.removals)
        self._was_serving = {it.check_id for it in persisted.states if it.status != CRITICAL}
        self.proxy_listeners.restore(persisted.listeners)
        self.lost_streams.restore(persisted.leases)
        for check_id in refused:
            files.forget_check(check_id)
        owners = {"", *(each.service.id for each in persisted.services)}
        own = [each for each in persisted.checks if each.check.service_id in owners]
        others = [each for each in persisted.checks if each.check.service_id not in owners]
        self._resume(msgspec.structs.replace(persisted, checks=own))
        return msgspec.structs.replace(persisted, services=[], checks=others)

    async def _restore_ports(self, persisted: PersistedState, sidecars: list[str]) -> None:
        """Take the stored ports. Earlier releases stored none, but the catalog has ``sidecars``."""
        kinds = {"sidecar": self._registrations.sidecar_ports, "expose": self._exposed.assigned}
        for kind, ports in kinds.items():
            ports.by_id = {id_: at for id_, at in persisted.ports.get(kind, {}).items() if at}
            ports.save = partial(self._effects.save_ports, kind)
        if sidecars and "sidecar" not in persisted.ports:
            node = self.identity.node_name
            found = await catalog_ports(self._registry, self._clock, node, sidecars)
            for id_, port in found.items():
                kinds["sidecar"].assign(id_, port)

    def _resume(self, persisted: PersistedState) -> None:
        """Register persisted entries, except checks whose id the configuration uses."""
        checks = [each for each in persisted.checks if each.check.check_id not in self.local.checks]
        ids = {each.check.check_id for each in checks}
        states = [each for each in persisted.states if each.check_id in ids]
        persisted, now = (
            msgspec.structs.replace(persisted, checks=checks, states=states),
            self._clock.now(),
        )
        events = restore(
            persisted, self.local, self.identity.node_name, now=now, wall=self._clock.wall()
        )
        self._effects.apply(events, now=now, known=True)

    def _resume_configured_ttls(self, persisted: PersistedState) -> None:
        """Give the TTL checks of the configuration their last update, while it lasts."""
        now, wall = self._clock.now(), self._clock.wall()
        for state in persisted.states:
            id_, remaining = state.check_id, state.expires - wall
            check = self.local.checks.get(id_)
            if check is not None and check.source == "local" and check.ttl and remaining > 0:
                self._apply(
                    self.local.restore(
                        id_, state.status, state.output, remaining=remaining, now=now
                    )
                )
                self._effects.save_state(id_, expires=state.expires)  # registering deleted the file


def _log_end(task: asyncio.Task[None]) -> None:
    """Log a loop that ended other than by cancellation, which is a bug."""
    if not task.cancelled() and (error := task.exception()) is not None:
        log.error("agent task failed", loop=task.get_name(), exc_info=error)
