"""Which namespace may register under which catalog name. No I/O.

Names are in lower case, because DNS and the catalog do not tell cases apart. A namespace is the
same owner in every cluster.

Invariant: a namespace that was kept out does not get a name because the owner's instances are gone.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from typing import Final, NamedTuple

from lictor.shell import command_line

from .errors import Problem
from .instances import Claim
from .options import Options

ELSEWHERE: Final = "(elsewhere)"
"""The owner of a name that had instances which this sync did not register."""


class Decision(NamedTuple):
    """The outcome for all names that Services claim."""

    owners: dict[str, str]
    refused: set[str]
    """The Services that are kept out, as ``namespace/name``."""
    problems: list[Problem]


def decide(
    claims: Iterable[Claim],
    stored: Mapping[str, str],
    *,
    foreign: Collection[tuple[str, str]],
    peers: Collection[tuple[str, str]] = (),
    registered: Collection[str],
    options: Options,
) -> Decision:
    """Decide on ``claims``, given the ``stored`` owners.

    ``foreign`` has each :attr:`Claim.key` whose name has instances of another owner that are not
    this sync's, and ``peers`` each whose name only the same namespace of other clusters has.
    ``registered`` has the Services that already have instances under their name.
    """
    by_name: dict[str, list[Claim]] = defaultdict(list)
    for claim in claims:
        by_name[claim.name].append(claim)
    decision = Decision({}, set(), [])
    for name, rivals in by_name.items():
        rivals.sort(key=lambda it: (it.source not in registered, it.is_annotated, it.created, it))
        known = stored.get(name)
        if known == ELSEWHERE:  # that may turn out to be one of these namespaces
            known = next((claim.namespace for claim in rivals if claim.key in peers), known)
        owner = decision.owners[name] = _owner(rivals, known, foreign, options)
        for claim in rivals:
            if options.may_share(*claim.key):
                continue
            other = "instances from elsewhere" if owner == ELSEWHERE else f"the namespace {owner}"
            if claim.namespace == owner:
                if claim.key not in foreign:
                    continue
                reason = f"instances from elsewhere have joined its name {name}"
            else:
                decision.refused.add(claim.source)
                reason = f"it is not synced, because the name {name} belongs to {other}"
            consent = command_line("-allow-shared-name={}/{}", claim.namespace, name)
            decision.problems.append(Problem(claim.source, f"{reason}; {consent} allows that"))
    return decision


def _owner(
    rivals: list[Claim], stored: str | None, foreign: Collection[tuple[str, str]], options: Options
) -> str:
    """``rivals`` are in order of precedence."""
    if stored:
        return stored
    # A namespace that may share the name needs no title to it, and must not lock out its owner.
    candidates = sorted(rivals, key=lambda claim: options.may_share(*claim.key))
    return next((claim.namespace for claim in candidates if claim.key not in foreign), ELSEWHERE)
