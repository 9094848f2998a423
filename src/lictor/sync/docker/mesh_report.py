"""Tells the agent that the sidecars are kept, and removes the instances of those that are gone.

A sidecar registers itself, so traffic does not depend on the sync.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final, Literal

from lictor.client import AgentError, Client, PermissionDenied
from lictor.client.core.registration import REGISTER
from lictor.connect.intentions.gaps import ALL, SYNC, Gap
from lictor.connect.records import DOCKER_MESH_SERVICE
from lictor.connect.units.labels import PUBLIC
from lictor.connect.units.model import DROPPED_UDP
from lictor.shell import command_line
from lictor.sync.errors import Problem

from .instances import CONTAINER_ID
from .mesh import Mesh, Status
from .mesh_plan import OWNER, SUFFIX
from .plan import AgentState

TTL: Final = 12.0
"""Seconds. The catalog then shows within 15 s that the sync has stopped."""
MAX_PROBLEMS: Final = 20
START_TIME: Final = 10.0
"""Seconds that a sidecar has to register."""


class ProblemCheck:
    """The check of an instance of ``service``, whose notes give the doctor a sync's problems."""

    def __init__(self, service: str, title: str) -> None:
        self._service, self._title = service, title
        self._sent = "", ""
        self.id = ""
        """The ID under which the check was last registered."""

    def send(
        self, client: Client, id_: str, problems: list[Problem], *, is_registered: bool
    ) -> None:
        """Renew the check, and register it if it has changed. Raises AgentError."""
        lines = "\n".join(" ".join(f"{it}: {why}".split()) for it, why in problems[:MAX_PROBLEMS])
        health: Literal["warning", "passing"] = "warning" if lines else "passing"
        sent = client.http.credentials.token(), lines
        if not is_registered or (id_, sent) != (self.id, self._sent):
            check = {"CheckID": id_, "Name": self._title, "TTL": f"{TTL:g}s"}
            check |= {"Status": health, "Notes": lines}  # an output reaches the catalog late
            client.http.put(REGISTER, body={"ID": id_, "Name": self._service, "Check": check})
            self.id, self._sent = id_, sent
        client.agent.update_check(id_, health, output=lines)


class MeshReport:
    """Reports the status of ``mesh`` to the agent."""

    def __init__(self, client: Client, mesh: Mesh, now: Callable[[], float]) -> None:
        self._client, self.mesh, self._now = client, mesh, now
        self._missing_since: dict[str, float] = {}
        self._check = ProblemCheck(DOCKER_MESH_SERVICE, "Containers get sidecars")

    def gaps(self) -> list[Gap]:
        """Where a label has no effect now."""
        failure = self._failure()
        return [Gap(SYNC, ALL, failure)] if failure else list(self.mesh.status.gaps)

    def is_closed(self) -> bool:
        """Whether every label that this sync is responsible for has its effect."""
        return self.mesh.status.is_closed and not self._failure()

    def is_starting(self) -> bool:
        """Whether a sidecar had not registered at the last :meth:`send`."""
        return bool(self._missing_since)

    def _failure(self) -> str:
        is_late = self._now() > self.mesh.status.at + TTL
        return self.mesh.failure or ("the engine has not listed its containers" if is_late else "")

    def stop(self) -> None:
        """Report at once that containers get no sidecars any more."""
        if self._check.id:
            with suppress(AgentError):  # the check then expires
                self._client.agent.update_check(self._check.id, "critical", output="Stopped.")

    def send(self, agent: AgentState, others: list[Problem]) -> list[Problem]:
        """Report and return all problems, and remove obsolete instances. Raises AgentError.

        ``agent`` must have been read before the mesh's status.

        ``others`` are the problems outside the mesh, where a misspelled label leaves a container.
        """
        status, now = self.mesh.status, self._now()
        missing = status.proxies.keys() - agent.services.keys()
        self._missing_since = {it: self._missing_since.get(it, now) for it in missing}
        late = {status.proxies[it] for it in missing if now > self._missing_since[it] + START_TIME}
        problems = others + status.problems
        for name in late - {it.subject for it in status.gaps}:
            logs = command_line("docker logs {}", name + SUFFIX)
            problems.append(Problem(name, f"its sidecar has not registered: see `{logs}`"))
        for it in (agent.services[id_] for id_ in status.proxies.keys() - missing):
            if ports := it.meta.get(DROPPED_UDP):
                reason = f"UDP to it is dropped: to open it to all, add {ports} to {PUBLIC}"
                problems.append(Problem(it.container, reason))
        problems = [*(Problem(it.subject, it.reason) for it in self.gaps()), *sorted(problems)]
        try:
            if not self._failure():
                for id_ in self._obsolete(agent, status):
                    self._client.agent.deregister(id_)
            self._update_check(agent, status.owner, problems)
        except PermissionDenied as error:
            problems.append(Problem(DOCKER_MESH_SERVICE, f"the agent refused: {error.body}"))
        return problems

    def _obsolete(self, agent: AgentState, status: Status) -> Iterator[str]:
        for it in agent.services.values():
            is_own = it.meta.get(OWNER) == status.owner and CONTAINER_ID in it.meta
            if is_own and status.proxies.keys().isdisjoint({it.id, f"{it.id}-sidecar-proxy"}):
                yield it.id
        # The instance without a suffix stays only while another sync reports through it.
        first = agent.checks.get(DOCKER_MESH_SERVICE)
        was_own = self._check.id == DOCKER_MESH_SERVICE
        if first and (was_own or first.status == "critical"):
            yield DOCKER_MESH_SERVICE

    def _update_check(self, agent: AgentState, owner: str, problems: list[Problem]) -> None:
        """Send ``problems``. Until the engine has answered, the check's ID lacks ``owner``."""
        id_ = f"{DOCKER_MESH_SERVICE}-{owner}".rstrip("-")
        self._check.send(self._client, id_, problems, is_registered=id_ in agent.checks)
