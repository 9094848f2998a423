"""The operator request that tries ACL writes."""

from __future__ import annotations

from functools import partial

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.errors import InvalidRequest, Refused
from lictor.registry.model.acl import ANONYMOUS_ID
from lictor.registry.model.acl_settings import ACLSettings
from lictor.registry.model.commands.acl import DeletePolicy, DeleteRole, SetPolicy, SetRole
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.operator.tokens import ACLDryRun, TryACLWrites
from lictor.registry.queries.token_lookup import remote_tokens
from lictor.registry.rpc.protocol import Write
from lictor.registry.server.acl.dry_run import Trial, dry_run
from lictor.registry.server.federation.forwarding import authority_of, is_local
from lictor.registry.server.format_gate import in_cluster_format
from lictor.registry.server.replica import Replica
from lictor.registry.state.consul_owned import consul_owns
from lictor.registry.state.permissions.check import PermissionCheck

from .declarations import Sender, operation


def _has_only_policies_and_roles(request: TryACLWrites) -> bool:
    kinds = SetPolicy | DeletePolicy | SetRole | DeleteRole
    return all(isinstance(write, kinds) for write in request.writes)


def _may_try(acl: PermissionCheck, request: TryACLWrites) -> None:
    """A plan needs no write permission. Refusals of other records depend on secrets."""
    acl.require("acl", "", "read" if _has_only_policies_and_roles(request) else "write")


class ACLDryRunEndpoint:
    """Tries ACL writes on the leader's state."""

    def __init__(self, replica: Replica, settings: ACLSettings | None) -> None:
        """``settings`` is ``None`` without ACLs."""
        self._replica = replica
        self._settings = settings

    @operation(acl=_may_try, at="leader")
    async def try_writes(self, request: TryACLWrites, sender: Sender) -> ACLDryRun:
        """See :class:`TryACLWrites`."""
        replica, state = self._replica, self._replica.machine.state
        if self._settings is None:
            raise Refused(phrases.ACL_DISABLED, code=ErrorCode.ACL_DISABLED)
        if len(request.writes) > 1 and not _has_only_policies_and_roles(request):
            raise InvalidRequest("only policies and roles can be tried together")
        if consul_owns(state):  # the writes go to Consul, whose rules decide
            return ACLDryRun(remarks=tuple(() for _ in request.writes))
        if (remote := remote_tokens(state)) is not None:
            calls = (Write(write, SERVER) for write in request.writes)
            if any(authority_of(call) and not is_local(state, call) for call in calls):
                return ACLDryRun(primary=remote.primary)
        older = replica.older_servers()
        trial = Trial(
            self._settings.datacenter,
            sender.accessor or ANONYMOUS_ID,
            replica.next_log_time(),
            lambda command: in_cluster_format(command, state, older),
        )
        remarks = await replica.compute(partial(dry_run, writes=request.writes, trial=trial))
        return ACLDryRun(remarks=tuple(map(tuple, remarks)))
