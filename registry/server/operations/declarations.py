"""The declaration of an operator request: its handler, ACL rule and place of execution.

A handler is a method of an endpoint, which is any object that is registered with the server's
:class:`~.dispatcher.OperationDispatcher`. Those that need gossip are in ``registry/cluster``.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, Final, Literal, TypeAlias, get_type_hints

from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.errors import Refused
from lictor.registry.model.operator.base import OperatorRequest
from lictor.registry.model.operator.union import AnyOperatorRequest
from lictor.registry.state.permissions.check import PermissionCheck, Requirement
from lictor.registry.state.store import State

Place: TypeAlias = Literal["leader", "any"]


@dataclass(frozen=True, slots=True)
class Sender:
    """The token that a request is authorized for."""

    accessor: str | None = ""
    """Empty without a token; ``None`` for what an ``if_anonymous`` rule has admitted."""
    secret: str | None = field(default=None, repr=False)
    """For calls to other servers on its behalf."""


@dataclass(frozen=True, slots=True)
class Declaration:
    """All that is declared of one request type; see :func:`operation`."""

    handler: Callable[[Any, Any, Sender], Awaitable[object]]
    acl: Requirement
    at: Place | Callable[[Any], Place]
    consul_owns: str | None
    filters: Callable[[Authorizer, Any], object] | None
    precondition: Callable[[Any], object] | None
    other_secrets: Callable[[Any], Iterable[str]] | None
    if_anonymous: Callable[[State, Any], AnyOperatorRequest | None] | None

    def needs_leader(self, request: OperatorRequest) -> bool:
        """Whether only the leader can execute ``request``."""
        place = self.at(request) if callable(self.at) else self.at
        return place != "any"


DECLARATIONS: Final[dict[type[OperatorRequest], Declaration]] = {}


def public(acl: PermissionCheck, request: object) -> None:
    """The ACL rule that admits every valid token, and the anonymous one."""
    del acl, request


def ignores_token(acl: PermissionCheck, request: object) -> None:
    """The ACL rule that admits an unknown token too: the enforcer does not look it up."""
    del acl, request


def operation[Handler: Callable[..., Awaitable[object]]](
    *,
    acl: Requirement,
    at: Place | Callable[[Any], Place],
    consul_owns: str | None = None,
    filters: Callable[[Authorizer, Any], object] | None = None,
    precondition: Callable[[Any], object] | None = None,
    other_secrets: Callable[[Any], Iterable[str]] | None = None,
    if_anonymous: Callable[[State, Any], AnyOperatorRequest | None] | None = None,
) -> Callable[[Handler], Handler]:
    """Declare a method that takes a request, whose type it annotates, and its :class:`Sender`.

    Args:
        acl: What the token must allow.
        at: The server that authorizes and executes it, or a function of the request that says so.
        consul_owns: The records that it changes, if a migration from Consul must refuse it.
        filters: What a token may see of the result, if not all of it.
        precondition: Takes the endpoint, and raises if the feature is off. A follower checks it
            before it forwards a request that needs no authorization.
        other_secrets: The tokens inside the request, which a secondary's leader resolves first.
        if_anonymous: The part to execute of an anonymous request that ``acl`` denies, if any.
    """
    if not callable(acl):
        raise TypeError("an operator request needs an ACL rule")

    def declare(handler: Handler) -> Handler:
        request, _sender, result = get_type_hints(handler).values()
        if request in DECLARATIONS:
            raise TypeError(f"{request.__name__} already has a handler")
        if result != request.result:
            raise TypeError(f"the handler of {request.__name__} must return {request.result}")
        DECLARATIONS[request] = Declaration(
            handler, acl, at, consul_owns, filters, precondition, other_secrets, if_anonymous
        )
        return handler

    return declare


def declaration_of(request: OperatorRequest) -> Declaration:
    """The declaration of ``request``; raises ``Refused`` if it has none."""
    declared = DECLARATIONS.get(type(request))
    if declared is None:
        raise Refused(f"this server has no handler for {type(request).__name__}")
    return declared
