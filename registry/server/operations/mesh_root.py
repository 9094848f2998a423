"""The operator requests that rotate the mesh's root, and retire the roots that it replaces.

A rotation has no record of its own. The new root lists the roots that it replaces, and the
rotation runs for as long as a datacenter trusts one of those. So any leader can continue it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from typing import Final, cast

from msgspec.structs import replace

from lictor.connect.traffic.telemetry import TOKEN_DENIED, ProxyStatus, trust_digest
from lictor.registry.acl.permissions import denial
from lictor.registry.errors import RegistryError
from lictor.registry.membership.events import MemberStatus
from lictor.registry.model.mesh_rotation import MeshRotation
from lictor.registry.model.operator.agents import AgentReport, Agents, ListAgents
from lictor.registry.model.operator.mesh import ReadMeshRotation, RetireMeshRoots, RotateMeshRoot
from lictor.registry.model.questions.mesh import ReadCARoots
from lictor.registry.model.responses import RENEWAL_PERIOD, CARoots
from lictor.registry.rpc.timeouts import within
from lictor.registry.server.ca.join_survey import Survey
from lictor.registry.server.leader.loop import LeaderLoop
from lictor.registry.server.replica import Replica
from lictor.registry.state import consul_owned
from lictor.registry.state.permissions.check import PermissionCheck
from lictor.runtime.interfaces import Clock

from .declarations import Sender, operation
from .dispatcher import OperationDispatcher

TIMEOUT: Final = 5.0
"""Seconds that another datacenter has to answer."""

RENEWING: Final = "the agents replace their leaves"


def _may_rotate(acl: PermissionCheck, request: object) -> None:
    """An agent that the token cannot read would seem to have no leaves."""
    del request
    acl.require("operator", "")
    if not acl.authorizer.allows_all("agent", "", "read"):
        raise denial(acl.authorizer, "read", "agent")


def lagging_agents(reports: Iterable[AgentReport], root: str) -> tuple[list[str], list[str]]:
    """The agents that may have leaves of another ``root``: those to wait for, and the others."""
    waiting, down = [], []
    for report in reports:
        roots = report.health.leaf_roots if report.health else None
        if report.state in {"pending", "unreachable"}:
            waiting.append(f"{report.node} has not reported yet")
        elif report.state in {"denied", "silent"}:
            down.append(f"{report.node} sends no reports; check its agent token")
        elif roots is None:
            down.append(f"{report.node} runs release 0.5.0 or earlier, and is refused")
        elif set(roots) - {root}:
            waiting.append(f"{report.node} has leaves of an old root")
    return waiting, down


def lagging_proxies(proxies: Iterable[tuple[ProxyStatus, str]], roots: CARoots) -> Iterator[str]:
    """The proxies that lack the new root, or cannot get a new leaf."""
    domains = (roots.trust_domain, *roots.other_trust_domains)
    digest = trust_digest((root.root_cert for root in roots.roots), domains)
    for proxy, trust in proxies:
        name = f"the proxy {proxy.proxy_id} on {proxy.node}"
        if trust not in {"", digest}:
            yield f"{name} has not confirmed the roots"
        elif any(each.startswith(TOKEN_DENIED) and "/leaf/" in each for each in proxy.rejected):
            yield f"{name} may not read its leaf"


class MeshRootEndpoint:
    """The primary's leader rotates; the leader of each secondary reports to it."""

    def __init__(
        self,
        replica: Replica,
        clock: Clock,
        leader: LeaderLoop,
        survey: Survey,
        operations: OperationDispatcher,
    ) -> None:
        self._replica = replica
        self._clock = clock
        self._leader = leader
        self._survey = survey
        self._operations = operations

    @operation(acl=_may_rotate, at="leader")
    async def read(self, request: ReadMeshRotation, sender: Sender) -> MeshRotation:
        """The progress in all datacenters, or only here if the primary asks."""
        if request.root:
            return await self._local(request, sender)
        return await self._progress(sender)

    @operation(acl=_may_rotate, at="leader", consul_owns=consul_owned.CA)
    async def rotate(self, request: RotateMeshRoot, sender: Sender) -> MeshRotation:
        """Create a new root, unless a rotation is running or has replaced the given one."""
        found = await self._progress(sender)
        if found.retiring:
            return found
        origin = replace(request.origin, accessor=sender.accessor or "")
        await self._leader.require_ca().rotate(
            request.root or found.root_id, origin, closes_connections=request.closes_connections
        )
        return await self._progress(sender)

    @operation(acl=_may_rotate, at="leader", consul_owns=consul_owned.CA)
    async def retire(self, request: RetireMeshRoots, sender: Sender) -> MeshRotation:
        """Stop trusting the replaced roots, if nothing needs them or the request forces it."""
        found = await self._progress(sender)
        if (found.waiting or found.down) and not request.force:
            return found
        origin = replace(request.origin, accessor=sender.accessor or "")
        await self._leader.require_ca().retire(found.retiring, origin)
        return await self._progress(sender)

    async def _roots(self) -> CARoots:
        self._leader.require_ca()
        await self._replica.confirm()
        return cast(CARoots, self._replica.machine.answers.get(ReadCARoots()).value)

    async def _progress(self, sender: Sender) -> MeshRotation:
        roots, own = await self._roots(), self._survey.datacenter
        replaced = tuple(old for root in roots.roots or () if root.active for old in root.replaces)
        if not replaced:
            return MeshRotation(root_id=roots.active_root_id, retiring=(), waiting=(), down=())
        request = ReadMeshRotation(roots.active_root_id, replaced)
        others = sorted({area.datacenter for area in self._survey.membership.areas()} - {own})
        found = await asyncio.gather(
            self._local(request, sender), *(self._remote(each, request, sender) for each in others)
        )
        parts = dict(zip([own, *others], found, strict=True))
        return MeshRotation(
            root_id=request.root,
            retiring=tuple(sorted({root for part in found for root in part.retiring})),
            waiting=tuple(f"{name}: {it}" for name, part in parts.items() for it in part.waiting),
            down=tuple(f"{name}: {it}" for name, part in parts.items() for it in part.down),
        )

    async def _remote(self, name: str, request: ReadMeshRotation, sender: Sender) -> MeshRotation:
        unknown = MeshRotation(root_id="", retiring=(), waiting=(), down=())
        if (servers := self._survey.datacenters.get(name)) is None:
            return replace(unknown, down=("all its servers are down",))
        try:
            reading = servers.with_token("").read(ReadCARoots(), mode="stale")
            theirs: CARoots = (await within(self._clock, TIMEOUT, reading)).value
            if not any(root.id in request.replaced for root in theirs.roots or ()):
                return unknown  # it is done, or has a mesh of its own
            asking = servers.with_token(sender.secret or "").operate(request)
            return cast(MeshRotation, await within(self._clock, TIMEOUT, asking))
        except RegistryError as error:
            return replace(unknown, down=(f"it cannot confirm: {error}",))

    async def _local(self, request: ReadMeshRotation, sender: Sender) -> MeshRotation:
        agents = cast(Agents, await self._operations.execute(ListAgents(), sender)).agents
        roots = await self._roots()
        retiring = tuple(root.id for root in roots.roots or () if root.id in request.replaced)
        found = MeshRotation(root_id=roots.active_root_id, retiring=retiring, waiting=(), down=())
        if not retiring:
            return found
        if roots.active_root_id != request.root:
            return replace(found, waiting=("it has no intermediate under the new root yet",))
        members = self._survey.membership.lan_members()
        failed = {each.name for each in members if each.status is MemberStatus.FAILED}
        waiting, down = lagging_agents((it for it in agents if it.node not in failed), request.root)
        down += (f"{name} is down" for name in sorted(failed))
        waiting += lagging_proxies(self._survey.proxies(), roots)
        signers = self._replica.machine.state.ca_signers.rows
        switched_at = max(signers[root].rotated_out_at for root in retiring)
        # reports may predate the new root, and auto_encrypt certificates are in none
        if self._replica.next_log_time() < switched_at + RENEWAL_PERIOD * 1e9:
            waiting = [RENEWING]
        return replace(found, waiting=tuple(waiting), down=tuple(down))
