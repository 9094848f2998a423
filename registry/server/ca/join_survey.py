"""Finds who would refuse the leaves of another trust domain: agents, proxies and datacenters."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from lictor.registry.errors import Refused, RegistryError
from lictor.registry.membership.events import Member, MemberStatus
from lictor.registry.model.questions.mesh import ReadCARoots
from lictor.registry.model.responses import CARoots

if TYPE_CHECKING:
    from lictor.connect.traffic.telemetry import ProxyStatus
    from lictor.registry.backend.membership import MembershipView
    from lictor.registry.server.datacenters import RemoteDatacenters
    from lictor.registry.state.store import State

MAX_NAMES: Final = 10


@dataclass(frozen=True, slots=True)
class Survey:
    """The leader's view of its surroundings."""

    datacenter: str
    membership: MembershipView
    datacenters: RemoteDatacenters
    proxies: Callable[[], Iterable[tuple[ProxyStatus, str]]]
    """The running proxies, each with the ``trust`` of its last report."""

    def unconfirmed_proxies(self, digest: str) -> str:
        """The proxies that report another trust than ``digest``."""
        return _listed(_name(proxy) for proxy, trust in self.proxies() if trust not in {"", digest})

    def failed_mesh_nodes(self, state: State) -> str:
        """The failed nodes with proxies, gateways or native services, which may still run."""
        return _listed(
            member.name
            for member in self._members(MemberStatus.FAILED)
            for row in state.services.by("node", member.name.lower())
            if row.service.kind or row.service.connect.native
        )

    async def unprepared_datacenters(self, old: str, new: str) -> list[str]:
        """The other live datacenters in the trust domain ``old`` that do not accept ``new``.

        Raises:
            Refused: one of the live datacenters does not tell.
        """
        found = []
        for name in sorted({area.datacenter for area in self.membership.areas()}):
            if name == self.datacenter or (servers := self.datacenters.get(name)) is None:
                continue
            try:
                answer = await servers.with_token("").read(ReadCARoots(), mode="stale")
            except RegistryError as error:
                raise Refused(
                    f"cannot read the trust domain of {name}: {error}", code=error.code
                ) from error
            roots: CARoots = answer.value
            if roots.trust_domain == old and new not in roots.other_trust_domains:
                found.append(name)
        return found

    def _members(self, status: MemberStatus) -> Sequence[Member]:
        return [member for member in self.membership.lan_members() if member.status is status]


def _name(proxy: ProxyStatus) -> str:
    return f"{proxy.proxy_id} on {proxy.node}"


def _listed(names: Iterable[str]) -> str:
    unique = sorted(set(names))
    more = f" and {len(unique) - MAX_NAMES} more" if len(unique) > MAX_NAMES else ""
    return ", ".join(unique[:MAX_NAMES]) + more
