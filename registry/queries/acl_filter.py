"""ACL filtering of answers: the caller, and the rules that many queries share.

Lists omit what the token cannot read, and the view notes that they did. A read by name is denied
wherever Consul denies it, whether or not the record exists.

Source: observed on Consul 1.8.7.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable
from typing import Any, Final, TypeAlias, cast, override

import msgspec

from lictor.registry.acl.authorizer import Access, Authorizer, Resource
from lictor.registry.acl.permissions import require
from lictor.registry.errors import PermissionDenied
from lictor.registry.limits.budget import metered
from lictor.registry.model.acl import ANONYMOUS_ID
from lictor.registry.model.acl_settings import ACLSettings
from lictor.registry.model.questions.base import Question
from lictor.registry.state.view import View

from . import suspension
from .token_lookup import PrimaryDown, find_token
from .token_resolver import Granted, resolve

HIDDEN: Final = "<hidden>"
"""Replaces a secret that the caller may not see. Source: Consul."""


class Caller(msgspec.Struct, eq=False):
    """The caller with the token ``secret``, resolved against ``view``.

    Resolution is lazy, so public data is returned even for an unknown token.
    """

    view: View
    _secret: str
    settings: ACLSettings
    resolved: Granted | None = None
    """:attr:`granted`, once it is known."""

    # a repr ends up in tracebacks and logs
    @override
    def __repr__(self) -> str:
        return "<Caller>"

    @property
    def granted(self) -> Granted:
        """The token's grants.

        Raises:
            NoToken: the token does not exist.
        """
        if self.resolved is None:
            self.resolved = resolve(self.view, self._secret, self.settings)
        return self.resolved

    @property
    def authorizer(self) -> Authorizer:
        """The token's authorizer."""
        return (self.resolved or self.granted).authorizer

    @property
    def created_at(self) -> int:
        """When the token was made, in nanoseconds; 0 if that is not known."""
        if not (self.granted.accessor and self._secret):
            return 0
        try:
            return find_token(View(self.view.state), self._secret).token.created_at
        except PrimaryDown:  # and the down policy allows everything
            return 0

    def require(self, resource: Resource, name: str, access: Access) -> None:
        """Require ``access`` to the resource ``name``.

        Raises:
            PermissionDenied: the token does not allow it.
        """
        require(self.authorizer, resource, name, access)

    def require_lists(self) -> None:
        """Deny a token from which a suspension hides all rows, as if they were removed."""
        if (self.resolved or self.granted).grants == (suspension.OPERATOR_GRANT,):
            raise PermissionDenied(f"Permission denied: {suspension.REASON}")

    def note_filtered(self) -> None:
        """Note that a result was omitted. As in Consul, an anonymous caller is not told."""
        self.require_lists()
        if self.granted.accessor not in {"", ANONYMOUS_ID}:
            self.view.filtered = True

    def instance(self, node: str, service: str) -> bool:
        """Whether an instance of ``service`` on ``node`` is readable."""
        allows = self.authorizer.allows
        return allows("node", node, "read") and allows("service", service, "read")


ACLFilter: TypeAlias = Callable[[Caller, Any, Any], object]
"""Takes the caller, the question and its answer; returns the filtered answer."""


def public(_caller: Caller, _question: Question, value: object) -> object:
    """The rule of an answer that anyone may read, even with an unknown token."""
    return value


def rows_where(may_read: Callable[[Caller, Any], bool]) -> ACLFilter:
    """A rule that keeps the rows for which ``may_read`` is true."""

    def apply(caller: Caller, _: Question, value: Iterable[Any]) -> object:
        caller.granted  # noqa: B018 - rejects an unknown token even if there are no rows
        return [row for row in metered(value) if may_read(caller, row)]

    return apply


def requires(
    resource: Resource, name: Callable[[Any], str] = lambda _: "", access: Access = "read"
) -> ACLFilter:
    """A rule that requires ``access`` to the resource that the question names."""

    def apply(caller: Caller, question: Question, value: object) -> object:
        require((caller.resolved or caller.granted).authorizer, resource, name(question), access)
        caller.view.is_same_for_all = True
        return value

    return apply


class RowsNamed:
    """A rule that keeps the rows whose names are all readable.

    Each keyword is a resource, and gives a row's name of it, or ``None`` if the row has none.
    """

    def __init__(self, **names: Callable[[Any], str | None]) -> None:
        self.names = cast("dict[Resource, Callable[[Any], str | None]]", names)

    def __call__(self, caller: Caller, _: Question, value: Iterable[Any]) -> object:
        """The readable rows of ``value``."""
        authorizer = caller.authorizer  # rejects an unknown token even if there are no rows
        for resource, name_of in self.names.items():
            if not (readable := authorizer.readable(resource)).has_all():
                value = [row for row in metered(value) if is_among(name_of(row), readable)]
        return value

    def allows(self, caller: Caller, row: object) -> bool:
        """Whether one row is readable."""
        readable = caller.authorizer.readable
        return all(is_among(name_of(row), readable(each)) for each, name_of in self.names.items())


def is_among(name: str | None, readable: Container[str]) -> bool:
    """Whether ``name`` does not hide its row."""
    return name is None or name in readable
