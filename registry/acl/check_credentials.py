"""The credentials in the definition of an external check, and who may read them. Pure.

A monitor needs them to run the check, and write on its node or service to report the result. So
they are hidden from all other tokens.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from operator import is_not
from typing import Any, NamedTuple, get_args

import msgspec
from msgspec.structs import astuple, replace

from lictor.registry.model.records import (
    NO_DEFINITION,
    CheckDefinition,
    CheckServiceNode,
    HealthCheck,
)
from lictor.registry.model.redaction import HIDDEN, shown_command, shown_url

from .authorizer import Authorizer
from .permissions import is_allowed


class Owner(NamedTuple):
    """The node and the service of a check. A node's own check has no service."""

    node: str
    service: str


def may_see(authorizer: Authorizer, owner: Owner) -> bool:
    """Whether a token may read the credentials in the checks of ``owner``."""
    if owner.service and is_allowed(authorizer, "service", owner.service, "write"):
        return True
    return is_allowed(authorizer, "node", owner.node, "write")


def without_credentials(value: Any, keeps: Callable[[Owner], bool] = lambda _: False) -> Any:
    """``value`` with the credentials of its checks hidden; the same object if it hides none.

    ``keeps`` is asked for each check that has credentials, and for no other.
    """
    if type(value) is HealthCheck:
        if value.definition == NO_DEFINITION:
            return value
        hidden = _hidden(value.definition)
        if hidden == value.definition or keeps(Owner(value.node, value.service_name)):
            return value
        return replace(value, definition=hidden)
    if isinstance(value, list | tuple):
        if value and type(value[0]) is CheckServiceNode:  # the usual answer: spare it the descent
            definitions = [check.definition for instance in value for check in instance.checks]
            if definitions.count(NO_DEFINITION) == len(definitions):
                return value
        items = [without_credentials(item, keeps) for item in value]
        return type(value)(items) if any(map(is_not, items, value, strict=True)) else value
    kind: type = type(value)
    for name in _fields_with_checks(kind):
        field = getattr(value, name)
        if (shown := without_credentials(field, keeps)) is not field:
            value = replace(value, **{name: shown})
    return value


def owners_in(value: object) -> list[Owner]:
    """The owner of each check in ``value`` that has credentials."""
    owners: list[Owner] = []

    def note(owner: Owner) -> bool:
        owners.append(owner)
        return True

    without_credentials(value, note)
    return owners


def has_placeholders(written: CheckDefinition, stored: CheckDefinition) -> bool:
    """Whether a field of ``written`` is what a reader sees in place of a stored credential."""
    fields = zip(*map(astuple, (written, _hidden(stored), stored)), strict=True)
    return any(new == shown != old for new, shown, old in fields)


def holds_checks(annotation: Any) -> bool:
    """Whether a value of the type ``annotation`` can contain a check."""
    if annotation is HealthCheck:
        return True
    if arguments := get_args(annotation):
        return any(map(holds_checks, arguments))
    return isinstance(annotation, type) and bool(_fields_with_checks(annotation))


@cache
def _fields_with_checks(kind: type) -> tuple[str, ...]:
    fields = msgspec.structs.fields(kind) if issubclass(kind, msgspec.Struct) else ()
    return tuple(field.name for field in fields if holds_checks(field.type))


def _hidden(definition: CheckDefinition) -> CheckDefinition:
    header, arguments = definition.header, definition.script_args
    return replace(
        definition,
        http=shown_url(definition.http),
        header=header and {name: [HIDDEN] * len(values) for name, values in header.items()},
        body=definition.body and HIDDEN,
        script_args=arguments and tuple(shown_command(arguments)),
    )
