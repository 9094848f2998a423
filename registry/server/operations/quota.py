"""The operator request about the quota on the state."""

from __future__ import annotations

from msgspec.structs import replace

from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.model.operator.cluster import ReadQuota
from lictor.registry.model.quota import QuotaStatus, StateOwner
from lictor.registry.server.quota import StateQuota
from lictor.registry.state.permissions.check import requires

from .declarations import Sender, operation


def _may_read(authorizer: Authorizer, owner: StateOwner) -> bool:
    if owner.kind == "key":
        return authorizer.allows_all("key", owner.name, "read")
    if owner.kind == "auth-method":
        return authorizer.allows("acl", "", "read")
    return authorizer.allows("node" if owner.kind == "node" else "service", owner.name, "read")


def _visible_owners(authorizer: Authorizer, status: QuotaStatus) -> QuotaStatus:
    owners = (owner for owner in status.owners if _may_read(authorizer, owner))
    return replace(status, owners=tuple(owners))


class QuotaEndpoint:
    """The leader's quota, which is the one in force."""

    def __init__(self, quota: StateQuota) -> None:
        self._quota = quota

    @operation(acl=requires("operator", access="read"), at="leader", filters=_visible_owners)
    async def read_quota(self, request: ReadQuota, _: Sender) -> QuotaStatus:
        """The state's size, and what fills it."""
        return await self._quota.status(with_owners=request.with_owners)
