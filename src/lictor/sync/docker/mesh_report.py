"""Tells the agent how the mesh is doing, and removes the instances of containers that are gone.

The proxy registers the instances, so traffic does not depend on the sync.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import Final, Literal

from lictor.client import AgentError, Client, PermissionDenied
from lictor.client.core.registration import REGISTER
from lictor.connect.intentions import stopped_services
from lictor.connect.intentions.gaps import ALL, SYNC, Gap
from lictor.connect.records import DOCKER_MESH_SERVICE
from lictor.connect.units.labels import PUBLIC
from lictor.connect.units.model import DROPPED_UDP
from lictor.sync.errors import Problem

from .instances import CONTAINER_ID
from .mesh import Mesh, MeshState
from .mesh_plan import OWNER
from .plan import AgentState

TTL: Final = 12.0
"""Seconds. The catalog then shows within 15 s that the sync has stopped."""
MAX_PROBLEMS: Final = 20
START_TIME: Final = 10.0
"""Seconds that the proxy has to serve and register a container."""


class ProblemCheck:
    """The check of an instance of ``service``, whose notes give the doctor a sync's problems."""

    def __init__(self, service: str, title: str) -> None:
        self._service, self._title = service, title
        self._sent: object = None
        self.id = ""
        """The ID under which the check was last registered."""

    def send(
        self,
        client: Client,
        id_: str,
        problems: list[Problem],
        *,
        is_registered: bool,
        meta: Mapping[str, str] | None = None,
    ) -> None:
        """Renew the check, and register it if it or ``meta`` has changed. Raises AgentError."""
        texts = (f"{subject}: {reason}" for subject, reason in problems[:MAX_PROBLEMS])
        lines = "\n".join(" ".join(text.split()) for text in texts)
        health: Literal["warning", "passing"] = "warning" if lines else "passing"
        sent = client.http.credentials.token(), lines, meta
        if not is_registered or (id_, sent) != (self.id, self._sent):
            check = {"CheckID": id_, "Name": self._title, "TTL": f"{TTL:g}s"}
            check |= {"Status": health, "Notes": lines}  # an output reaches the catalog late
            body = {"ID": id_, "Name": self._service, "Meta": meta or {}, "Check": check}
            client.http.put(REGISTER, body=body)
            self.id, self._sent = id_, sent
        client.agent.update_check(id_, health, output=lines)


class MeshReport:
    """Reports the status of ``mesh`` to the agent."""

    def __init__(self, client: Client, mesh: Mesh, now: Callable[[], float]) -> None:
        self._client, self.mesh, self._now = client, mesh, now
        self._missing_since: dict[str, float] = {}
        self._is_starting = True
        self._check = ProblemCheck(DOCKER_MESH_SERVICE, "Containers join the mesh")

    def gaps(self) -> list[Gap]:
        """Where a label has no effect now."""
        failure = self._failure()
        return [Gap(SYNC, ALL, failure)] if failure else list(self.mesh.state.gaps)

    def is_closed(self) -> bool:
        """Whether every label that this sync is responsible for has its effect."""
        return self.mesh.state.is_closed and not self._failure()

    def is_starting(self) -> bool:
        """Whether a container was not yet served and registered at the last :meth:`send`."""
        return self._is_starting

    def _failure(self) -> str:
        is_late = self._now() > self.mesh.state.at + TTL
        return self.mesh.failure or ("the engine has not listed its containers" if is_late else "")

    def stop(self) -> None:
        """Report at once that new containers no longer join the mesh."""
        if self._check.id:
            with suppress(AgentError):  # the check then expires
                self._client.agent.update_check(self._check.id, "critical", output="Stopped.")

    def send(self, agent: AgentState, others: list[Problem]) -> list[Problem]:
        """Report and return all problems, and remove obsolete instances. Raises AgentError.

        ``agent`` must have been read before the mesh's state.

        ``others`` are the problems outside the mesh, where a misspelled label leaves a container.
        """
        state, now = self.mesh.state, self._now()
        registered = state.proxies.keys() & agent.services.keys()
        missing = state.proxies.keys() - registered | state.unserved
        self._missing_since = {id_: self._missing_since.get(id_, now) for id_ in missing}
        self._is_starting = state.is_starting or bool(missing)
        problems = others + state.problems
        explained = {gap.subject for gap in state.gaps}
        for id_, since in self._missing_since.items():
            if now > since + START_TIME and explained.isdisjoint({SYNC, state.proxies[id_]}):
                lack = "does not serve" if id_ in state.unserved else "has not registered"
                problems.append(Problem(state.proxies[id_], f"the proxy {lack} it: read its log"))
        for service in (agent.services[id_] for id_ in registered):
            if ports := service.meta.get(DROPPED_UDP):
                reason = f"UDP to it is dropped: to open it to all, add {ports} to {PUBLIC}"
                problems.append(Problem(service.container, reason))
        problems = [*(Problem(gap.subject, gap.reason) for gap in self.gaps()), *sorted(problems)]
        try:
            if not self._failure():
                for id_ in self._obsolete(agent, state):
                    self._client.agent.deregister(id_)
            self._update_check(agent, state, problems)
        except PermissionDenied as error:
            problems.append(Problem(DOCKER_MESH_SERVICE, f"the agent refused: {error.body}"))
        return problems

    def _obsolete(self, agent: AgentState, state: MeshState) -> Iterator[str]:
        for id_, service in agent.services.items():
            is_unit = service.meta.get(OWNER) == state.owner and CONTAINER_ID in service.meta
            if is_unit and state.proxies.keys().isdisjoint({id_, f"{id_}-sidecar-proxy"}):
                yield id_
        # The instance without a suffix stays only while another sync reports through it.
        first = agent.checks.get(DOCKER_MESH_SERVICE)
        was_used = self._check.id == DOCKER_MESH_SERVICE
        if first and (was_used or first.status == "critical"):
            yield DOCKER_MESH_SERVICE

    def _update_check(self, agent: AgentState, state: MeshState, problems: list[Problem]) -> None:
        """Send ``problems``. Until the engine has answered, the check's ID lacks the owner."""
        id_ = f"{DOCKER_MESH_SERVICE}-{state.owner}".rstrip("-")
        meta = stopped_services.as_meta(state.stopped)
        self._check.send(self._client, id_, problems, is_registered=id_ in agent.checks, meta=meta)
