"""The declaration of a command: how it is applied, authorized, limited, timed and audited.

``registry/fsm/apply.py`` loads every module of this package, and then :data:`COMMANDS` is complete.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, Literal, TypeAlias, get_args, get_type_hints

from lictor.registry.model.commands.base import Command

from .permissions.check import Requirement, management
from .permissions.in_flight import Claim, InFlight
from .store import State, Transaction

if TYPE_CHECKING:
    from .quota.growth import Growth


Timing: TypeAlias = Literal[
    "kv",
    "txn",
    "register",
    "deregister",
    "session",
    "query",
    "intention",
    "entry-set",
    "entry-delete",
    "token-set",
    "token-delete",
    "policy-set",
    "policy-delete",
    "acl-other",
]
"""The values of the label ``kind`` in the metric of write durations."""


@dataclass(frozen=True, slots=True)
class Audit:
    """What the audit log says of a command. By default it names the records that changed.

    Every server must write the same lines, so this never changes for a released command.
    """

    summary: Callable[[Any], str] | None = None
    """One name that stands for all the records."""
    former_targets: Callable[[Any], Iterable[str]] = lambda _: ()
    """What it was aimed at, before format version 8; since then see ``Command.targets``."""
    without_records: bool = False
    """Whether it changes the state, but no record of a table."""


@dataclass(frozen=True, slots=True)
class Declaration:
    """All that is declared of one command type; see :func:`command`."""

    tag: str
    apply: Callable[[Transaction, Any], object]
    acl: Requirement
    growth: Callable[[State, Any], Iterable[Growth]] | None
    consul_owns: str | None
    timing: Timing | None
    claims: Callable[[State, InFlight, Any], Iterable[Claim]] | None
    weight: Callable[[State, Any], int] | None
    audit: Audit | None
    tables_only: bool


COMMANDS: Final[dict[type[Command], Declaration]] = {}

_CHANGED_RECORDS: Final = Audit()


def command[Handler: Callable[..., object]](
    *,
    acl: Requirement,
    growth: Callable[[State, Any], Iterable[Growth]] | None,
    consul_owns: str | None,
    timing: Timing | None,
    claims: Callable[[State, InFlight, Any], Iterable[Claim]] | None = None,
    weight: Callable[[State, Any], int] | None = None,
    audit: Audit | None = _CHANGED_RECORDS,
    tables_only: bool = False,
) -> Callable[[Handler], Handler]:
    """Declare the function that applies a command. Its second annotation gives the command type.

    Args:
        acl: What a token needs to propose it; ``management`` if only the servers do, or if it
            changes ACLs. The leader checks that before the log, never while applying.
        growth: What it adds to the state (``quota/growth.py``). ``None`` if the quota must never
            refuse it: it deletes, has a bound of its own, keeps the cluster or a host running, or
            copies what a snapshot, another datacenter or Consul has already accepted.
        consul_owns: The records that it changes, if Consul owns them during a migration
            (``consul_owned.py``). Every server then refuses it, so this never changes once
            released. ``None`` if it runs during a migration.
        timing: Its label in the metric of write durations; ``None`` if it is not timed.
        claims: What it writes, if it succeeds, that the ``acl`` of a command depends on.
        weight: How many records it will touch, if that depends on the state (``weights.py``).
        audit: ``None`` for a measurement, or a step that only prepares a change.
        tables_only: It uses neither the history, nor the audit log, nor their limits. The entries
            before it can then be recorded together with it, which is faster.
    """
    if not callable(acl):
        raise TypeError("a command needs an ACL rule")

    def declare(handler: Handler) -> Handler:
        _tx, accepted, *_ = get_type_hints(handler).values()
        # some also apply the matching operation of a transaction
        [kind] = (each for each in get_args(accepted) or (accepted,) if issubclass(each, Command))
        if kind in COMMANDS:
            raise TypeError(f"{kind.__name__} already has a handler")
        if acl is not management and kind.targets is Command.targets:
            raise TypeError(f"{kind.__name__} needs targets(), for the audit record of a denial")
        tag = str(kind.__struct_config__.tag)
        COMMANDS[kind] = Declaration(
            tag, handler, acl, growth, consul_owns, timing, claims, weight, audit, tables_only
        )
        return handler

    return declare
