"""Names the dead ends of a change before it is written, and refuses those that fail traffic."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from lictor.cli.console.flags import BOOL, flag
from lictor.client.errors import Refused
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.terminal import echo

from .model import KIND_SUFFIXES, Draft, NewDeadEnd

allow_dead_ends_flag: Final = flag(
    "-allow-dead-ends",
    BOOL,
    "Write even if traffic that is served now would then find no healthy instance.",
)


def dead_ends(agent: HTTPClient, draft: Draft) -> list[NewDeadEnd]:
    """The dead ends that ``draft`` would add. Raises Failure if the agent does not answer.

    It also warns of the services that a new protocol would break.
    """
    if any(kind in {"service-defaults", "proxy-defaults"} for kind, _ in draft):
        from .protocol_changes import protocol_warnings  # here, as below

        for warning in protocol_warnings(agent, draft):
            echo(f"Warning: {warning}", err=True)
    draft = {key: document for key, document in draft.items() if key[0].endswith(KIND_SUFFIXES)}
    if not draft:
        return []
    # imported here, so that other commands start faster
    from lictor.cli.api.federation import probe_federation

    from .preview import Preview

    found: list[NewDeadEnd] = []
    unknown = ""
    with error_prefix("Error checking where the traffic would go"):
        try:
            if here := probe_federation(agent):  # Consul lacks the routes
                preview = Preview(agent, draft, here.datacenter)
                found, unknown = preview.dead_ends(), preview.unknown
                for name in preview.ended_releases():
                    echo(
                        f"Warning: every version of {name} gets traffic after this change, also a "
                        "rejected one, until the next lictor rollout",
                        err=True,
                    )
        except Refused as error:
            unknown = str(error)
    if unknown:
        echo(f"Warning: the change was not fully checked for dead ends: {unknown}", err=True)
    return found


def enforce(found: Sequence[NewDeadEnd], *, is_allowed: bool) -> None:
    """Warn of ``found``. Raises Failure instead if one is served now, unless that is allowed."""
    if not is_allowed and any(each.is_served for each in found):
        raise Failure(
            "Error: nothing was written, because the change has a dead end",
            *(each.summary for each in found),
            "Start an instance there first. To write it anyway, add -allow-dead-ends.",
        )
    for each in found:
        echo(f"Warning: {each.summary}", err=True)


def check_entry(
    agent: HTTPClient, kind: str, name: str, document: Mapping[str, Any] | None, *, is_allowed: bool
) -> None:
    """:func:`enforce` for the write of one entry, or for its deletion."""
    enforce(dead_ends(agent, {(kind, name): document}), is_allowed=is_allowed)
