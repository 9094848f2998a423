"""Tells the agent that the sidecars are kept, and removes the instances of those that are gone.

A sidecar registers itself, so traffic does not depend on the sync.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Literal

from lictor.client import Client, PermissionDenied
from lictor.client.core.registration import REGISTER
from lictor.connect.records import DOCKER_MESH_SERVICE
from lictor.shell import command_line
from lictor.sync.errors import Problem

from .instances import CONTAINER_ID
from .mesh import Mesh
from .mesh_plan import OWNER, SUFFIX
from .plan import AgentState
from .sidecar_settings import UNREACHED_PORT

TTL: Final = 15.0
MAX_PROBLEMS: Final = 20
START_TIME: Final = 10.0
"""Seconds that a sidecar has to register."""


class MeshReport:
    """The agent's side of ``mesh``."""

    def __init__(self, client: Client, mesh: Mesh, now: Callable[[], float]) -> None:
        self._client, self.mesh, self._now = client, mesh, now
        self._missing_since: dict[str, float] = {}
        self._registered: tuple[str, str] | None = None

    def send(self, agent: AgentState, others: list[Problem]) -> list[Problem]:
        """``agent`` must be older than the mesh's status. Raises AgentError.

        ``others`` are the problems outside the mesh, where a misspelled label leaves a container.
        """
        status, now, client = self.mesh.status, self._now(), self._client
        missing = status.proxies.keys() - agent.services.keys()
        self._missing_since = {it: self._missing_since.get(it, now) for it in missing}
        late = (status.proxies[it] for it in missing if now > self._missing_since[it] + START_TIME)
        problems = others + status.problems
        for name in late:
            logs = command_line("docker logs {}", name + SUFFIX)
            problems.append(Problem(name, f"its sidecar has not registered: see `{logs}`"))
        for it in (agent.services[id_] for id_ in status.proxies.keys() - missing):
            if port := it.meta.get(UNREACHED_PORT):
                reason = f"nobody can call it on port {port}: set lictor.port to that, or to none"
                problems.append(Problem(it.container, reason))
        if now > status.at + TTL:
            return problems
        id_, token = f"{DOCKER_MESH_SERVICE}-{status.owner}", client.http.credentials.token()
        lines = "\n".join(
            f"{subject}: {reason}" for subject, reason in sorted(problems)[:MAX_PROBLEMS]
        )
        health: Literal["warning", "passing"] = "warning" if lines else "passing"
        try:
            for it in agent.services.values():
                is_own = it.meta.get(OWNER) == status.owner and CONTAINER_ID in it.meta
                if is_own and status.proxies.keys().isdisjoint({it.id, f"{it.id}-sidecar-proxy"}):
                    client.agent.deregister(it.id)
            if id_ not in agent.checks or (token, lines) != self._registered:
                check = {"CheckID": id_, "Name": "Containers get sidecars", "TTL": f"{TTL:g}s"}
                check |= {"Status": health, "Notes": lines}  # an output reaches the catalog late
                body = {"ID": id_, "Name": DOCKER_MESH_SERVICE, "Check": check}
                client.http.put(REGISTER, body=body)
                self._registered = token, lines
            client.agent.update_check(id_, health, output=lines)
        except PermissionDenied as error:
            problems.append(Problem(DOCKER_MESH_SERVICE, f"the agent refused: {error.body}"))
        return problems
