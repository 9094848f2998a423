"""The operator requests between datacenters: replication status, intermediates and the join."""

from __future__ import annotations

from lictor.registry.model.federation import FederationStatus
from lictor.registry.model.join import JoinPlan, Site
from lictor.registry.model.operator.federation import (
    DescribeSite,
    JoinPrimary,
    PlanJoin,
    ReadFederation,
    ReadReplication,
    Replication,
    SignedIntermediate,
    SignIntermediate,
)
from lictor.registry.server.federation.join import Joiner
from lictor.registry.server.leader.loop import LeaderLoop
from lictor.registry.state import consul_owned
from lictor.registry.state.permissions.check import PermissionCheck, management, requires

from .declarations import Sender, operation, public


def _may_sign(acl: PermissionCheck, request: SignIntermediate) -> None:
    """Require operator:write, or acl:write, which can grant that."""
    del request
    if not acl.authorizer.allows("acl", "", "write"):
        acl.require("operator", "")


def _may_join(acl: PermissionCheck, request: object) -> None:
    """A join reads and writes all ACLs, intentions and config entries, and changes the CA."""
    management(acl, request)
    acl.require("operator", "")


class FederationEndpoint:
    """This datacenter's part in a federation, as the primary or as a secondary."""

    def __init__(self, leader: LeaderLoop, joiner: Joiner) -> None:
        self._leader = leader
        self._joiner = joiner

    @operation(acl=public, at="leader")
    async def read_replication(self, _request: ReadReplication, _: Sender) -> Replication:
        """The status of ACL replication; empty in the primary."""
        replicator = self._leader.replicator
        return Replication() if replicator is None else replicator.acl_status

    @operation(acl=requires("operator", access="read"), at="leader")
    async def read_federation(self, _request: ReadFederation, _: Sender) -> FederationStatus:
        """The status of each stream from the primary."""
        return self._leader.federation_status()

    def _require_ca(self) -> None:
        self._leader.require_ca()

    @operation(acl=_may_sign, at="leader", consul_owns=consul_owned.CA, precondition=_require_ca)
    async def sign_intermediate(
        self, request: SignIntermediate, sender: Sender
    ) -> SignedIntermediate:
        """Sign a secondary's intermediate certificate."""
        return await self._leader.require_ca().sign_intermediate(request, sender.accessor or "")

    @operation(acl=_may_join, at="leader")
    async def describe_site(self, _request: DescribeSite, _: Sender) -> Site:
        """Describe this datacenter to one that joins."""
        return await self._joiner.describe()

    @operation(acl=_may_join, at="leader")
    async def plan_join(self, request: PlanJoin, _: Sender) -> JoinPlan:
        """What a join would change."""
        return await self._joiner.plan(request)

    @operation(acl=_may_join, at="leader", consul_owns=consul_owned.FEDERATED)
    async def join_primary(self, request: JoinPrimary, sender: Sender) -> JoinPlan:
        """Carry out a plan."""
        return await self._joiner.join(request, sender.accessor or "")
