"""Passes each authorized operator request to its endpoint, if this server may execute it."""

from __future__ import annotations

from lictor.raft.errors import NotLeader
from lictor.raft.node.node import Node
from lictor.registry.model.operator.base import OperatorRequest

from .declarations import DECLARATIONS, Sender, declaration_of


class OperationDispatcher:
    """The endpoints of one server."""

    def __init__(self, raft: Node) -> None:
        self._raft = raft
        self.endpoints: dict[type[OperatorRequest], object] = {}

    def register(self, endpoint: object) -> None:
        """Serve the requests that the methods of ``endpoint`` declare."""
        methods = vars(type(endpoint)).values()
        for kind, declared in DECLARATIONS.items():
            if declared.handler in methods:
                self.endpoints[kind] = endpoint

    async def execute(self, request: OperatorRequest, sender: Sender) -> object:
        """Execute ``request``.

        Raises:
            NotLeader: only the leader can, or its endpoint waits for gossip to start.
            RegistryError: it has no declaration, or it failed.
        """
        declared = declaration_of(request)
        endpoint = self.endpoints.get(type(request))
        if endpoint is None:
            raise NotLeader(None)
        if declared.precondition is not None:
            declared.precondition(endpoint)
        if declared.needs_leader(request) and not self._raft.is_leader:
            raise NotLeader(self._raft.leader_id)
        return await declared.handler(endpoint, request, sender)
