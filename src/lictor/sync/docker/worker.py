"""Runs the plan against the agent, again and again."""

from __future__ import annotations

import threading
from collections.abc import Callable
from math import inf
from typing import Final

from msgspec.structs import replace

from lictor.client import AgentError, Client, NoLeader, NotFound, RateLimited, Refused
from lictor.client.core.registration import REGISTER
from lictor.client.errors import parsing_response
from lictor.sync.errors import EngineError, Problem, SyncError, report
from lictor.sync.health import Health
from lictor.sync.permissions import allowed
from lictor.sync.term import REFUSAL_RETRY, Reporter, Retries, log

from .addresses import authority
from .instances import Service
from .mesh_report import MeshReport
from .observer import Observer
from .options import Options
from .plan import CHECK_INTERVAL, START_INTERVAL, AgentState, Check, Step, plan

DOCKER: Final = "reach Docker"
AGENT: Final = "use the agent"
CLOSE: Final = "close the ports of every labelled container"

INTERVAL: Final = 3.0
"""Seconds between two lists without an event."""
BATCH_WINDOW: Final = 0.1
RECHECK: Final = 0.7
"""Seconds until a second list after an event, which the engine may send before its list changes."""
RENEWAL_SLICE: Final = 0.3
"""Seconds for which renewals may delay an event."""


class Worker:
    """Syncs what ``observer`` lists. ``now`` is a monotonic clock, in seconds."""

    def __init__(
        self,
        client: Client,
        observer: Observer,
        options: Options,
        now: Callable[[], float],
        mesh: MeshReport | None = None,
    ) -> None:
        self._mesh = mesh
        self._client, self._observer, self._options, self._now = client, observer, options, now
        self.health = Health((DOCKER, AGENT))
        self._reporter = Reporter("catalog", self.health.metrics)
        self._retries = {task: Retries(task) for task in (DOCKER, AGENT)}
        self._token = ""
        self._problems: list[Problem] = []
        self._renewals: dict[str, tuple[float, str]] = {}
        """When the TTL check of each instance is due, and its last output."""
        self._refusals: dict[tuple[str, str], tuple[float, Problem]] = {}
        """When a refused step is retried, by its verb and instance."""

    def run(self, stop: threading.Event) -> None:
        """Sync until ``stop`` is set. What was registered stays. Raises SyncError."""
        changed = self._observer.changed
        while not stop.wait(BATCH_WINDOW):
            had_event = changed.is_set()
            changed.clear()
            delay = self.sync()
            changed.wait(min(delay, RECHECK) if had_event else delay)

    def sync(self) -> float:
        """Compare and write once; return the seconds until the next time."""
        try:
            # The agent comes first, so the list has each container that another copy has added.
            agent = self._read_agent()
            try:
                steps, problems = self._plan(agent)
            except EngineError:
                self._report_mesh(agent, [])
                raise
            self._apply(steps, self._report_mesh(agent, problems))
        except (EngineError, AgentError) as error:
            task = DOCKER if isinstance(error, EngineError) else AGENT
            self.health.failed(task, error, now=self._now())
            self.health.metrics.failures.labels(task).inc()
            if task == DOCKER:  # the agent is read first
                self._succeeded(AGENT)
            return min(self._retries[task].failed(error), 1.0)
        self._succeeded(AGENT)
        return RECHECK if self.health.is_starting else INTERVAL

    def _report_mesh(self, agent: AgentState, problems: list[Problem]) -> list[Problem]:
        if self._mesh is None:
            return problems
        if self._mesh.is_closed():
            self.health.succeeded(CLOSE)
        else:
            self.health.failed(CLOSE, SyncError("a container is open"), now=self._now())
        problems = self._mesh.send(agent, problems)
        self.health.is_starting = self._mesh.is_starting()
        return problems

    def dry_run(self) -> list[str]:
        """The lines of a report on what :meth:`sync` would do. Raises SyncError or AgentError."""
        steps, problems = self._plan(self._read_agent())
        steps = [step for step in steps if step.verb != "renew"]
        names = [("service", step.instance.service.name) for step in steps]
        changes = []
        for step, is_allowed in zip(steps, allowed(self._client, "write", names), strict=True):
            service = step.instance.service
            if is_allowed:
                address = authority(service.address, service.port)
                changes.append(f"{step.verb} {service.name} {address} ({service.container})")
            else:
                reason = f"the token may not write {service.name}"
                problems.append(Problem(service.container, reason))
        if self._mesh is not None:
            changes += self._mesh.mesh.dry_run()
            problems += self._mesh.mesh.state.problems
            problems += (Problem(gap.subject, gap.reason) for gap in self._mesh.gaps())
        return report(changes, problems)

    def _succeeded(self, task: str) -> None:
        self.health.succeeded(task)
        self._retries[task].succeeded()

    def _plan(self, agent: AgentState) -> tuple[list[Step], list[Problem]]:
        if not self._options.engine_id:
            self._options = replace(self._options, engine_id=self._observer.engine.id())
        listing = self._observer.listing(with_configs=self._options.registrator)
        self._succeeded(DOCKER)
        steps, self._problems = plan(listing, agent, self._options, self._problems)
        return steps, list(self._problems)

    def _read_agent(self) -> AgentState:
        get, address = self._client.http.get, ""
        if not (self._options.network or self._options.host_address):
            response = get("/v1/agent/self")
            with parsing_response():
                address = response.value()["Member"]["Addr"]
        checks = get("/v1/agent/checks").decode(dict[str, Check])
        return AgentState(get("/v1/agent/services").decode(dict[str, Service]), checks, address)

    def _apply(self, steps: list[Step], problems: list[Problem]) -> None:
        began, token = self._now(), self._client.http.credentials.token()
        if token != self._token:  # the agent needs the new one to write each instance's health
            self._token, self._renewals, self._refusals = token, {}, {}
        verbs = {step.instance.service.id: step.verb for step in steps}
        self._renewals = {id_: due for id_, due in self._renewals.items() if id_ in verbs}
        self._refusals = {
            (verb, id_): (retry_at, problem)
            for (verb, id_), (retry_at, problem) in self._refusals.items()
            if verbs.get(id_) == verb and retry_at > began
        }
        for step in steps:
            if step.verb != "renew":
                self._attempt(step)
        until = self._now() + RENEWAL_SLICE
        renewals = (step for step in steps if step.verb == "renew")
        for step in sorted(renewals, key=self._due):
            if self._due(step) > began or (self._now() > until and self._observer.changed.is_set()):
                break
            self._attempt(step)
        self._reporter.update([*problems, *(problem for _, problem in self._refusals.values())])
        synced = (verb for id_, verb in verbs.items() if (verb, id_) not in self._refusals)
        self.health.metrics.instances.set(sum(verb != "remove" for verb in synced))

    def _due(self, step: Step) -> float:
        at, output = self._renewals.get(step.instance.service.id, (-inf, ""))
        return at if output == step.instance.failure else -inf

    def _attempt(self, step: Step) -> None:
        verb, service = step.verb, step.instance.service
        if (verb, service.id) in self._refusals:
            return
        try:
            self._write(step)
        except NotFound:  # it was deregistered since the agent was read
            self._observer.changed.set()
        except NoLeader, RateLimited:  # no fault of this instance
            raise
        except Refused as error:
            problem = Problem(service.container, f"the agent refused {service.name}: {error.body}")
            delay = INTERVAL if error.is_transient else REFUSAL_RETRY
            self._refusals[verb, service.id] = self._now() + delay, problem
        else:
            if verb != "renew":
                self.health.metrics.writes.labels("catalog").inc()
                log.info("synced", change=verb, service=service.name, container=service.container)

    def _write(self, step: Step) -> None:
        (service, checks, failure), agent = step.instance, self._client.agent
        if step.verb == "remove":
            agent.deregister(service.id)
            return
        if step.verb in {"add", "update"}:
            default = {"Interval": START_INTERVAL if step.verb == "add" else CHECK_INTERVAL}
            definition = {
                "ID": service.id,
                "Name": service.name,
                "Address": service.address,
                "Port": service.port,
                "Tags": service.tags,
                "Meta": service.meta,
                "Checks": [each if "TTL" in each else default | each for each in checks],
            }
            self._client.http.put(REGISTER, body=definition)
        agent.update_check(
            service.ttl_check_id, "critical" if failure else "passing", output=failure
        )
        self._renewals[service.id] = self._now() + self._options.critical_after / 3, failure
