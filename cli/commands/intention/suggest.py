"""``lictor intention suggest``: prints the intentions that the seen and declared calls need."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import msgspec

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command
from lictor.cli.console.flags import BOOL, TEXT, flag
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.errors import parsing_response
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_data
from lictor.registry.compat.strconv import quoted

SUGGEST: Final = "/v1/lictor/intentions/suggest"

INCOMPLETE: Final = 2
"""The exit code when calls may be missing, so that the others are not denied."""

NO_DENY: Final = "so no deny of all other calls is added. -force adds it anyway."
NO_LABELS: Final = "so no labels are printed, since they deny all other calls. -force prints them."

_SET_BY_SERVERS: Final = frozenset(
    {"CreateIndex", "ModifyIndex", "Precedence", "Type", "LegacyID", "LegacyMeta"}
)


class Label(msgspec.Struct, frozen=True, rename="pascal"):
    """A suggested label for the containers of a service."""

    service: str
    containers: list[str]
    allow: str


class Suggestion(msgspec.Struct, frozen=True, rename="pascal"):
    """The response of the suggest endpoint."""

    entries: list[dict[str, Any]]
    notes: list[str]
    risks: list[str]
    labels: list[Label] | None = None


@command("suggest", http=Http.SERVER, summary="Print intentions that allow only the calls in use")
@flag("-since", TEXT, "Only flows seen within this time, such as 24h; at least 30s.", default="")
@flag("-force", BOOL, "Deny all other calls even if some calls may be missing.")
@flag("-labels", BOOL, "Print a label lictor.allow for each service of containers, and no entries.")
@format_flag
def suggest(agent: HTTPClient, since: str, force: bool, labels: bool, format: str) -> int:
    """Prints entries that allow the calls that were seen or declared, and deny all others.

    It writes nothing. The entries keep the intentions that exist, except an allow
    of * => *, and allow nothing that is denied today. Review them, and apply them:

    $ lictor intention suggest > intentions.hcl
    $ lictor apply intentions.hcl

    If calls may be missing, it says why, leaves out the deny, and exits 2.
    It names each container in the mesh from which it has seen no call.

    To keep each container's callers in its Compose file instead:

    $ lictor intention suggest -labels
    """
    as_json = wants_json(format)
    with error_prefix("Error suggesting intentions"):
        query = {
            "since": since or None,
            "force": "" if force else None,
            "labels": "" if labels else None,
        }
        found = agent.get(SUGGEST, query).decode(Suggestion)
        with parsing_response():
            entries = [
                _written(it) | {"Sources": [*map(_written, it["Sources"])]} for it in found.entries
            ]
    remarks = [*(f"Note: {it}" for it in found.notes), *(f"Warning: {it}" for it in found.risks)]
    if is_incomplete := bool(found.risks) and not force:
        remarks.append(f"Warning: {NO_LABELS if labels else NO_DENY}")
    if as_json:
        echo_data(to_json(msgspec.to_builtins(found.labels or []) if labels else entries))
    else:
        lines = _label_lines(found.labels or []) if labels else _lines(entries)
        echo(*(f"# {each}" for each in remarks), *lines)
    echo(*remarks, err=True)
    return INCOMPLETE if is_incomplete else 0


def _written(fields: dict[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in fields.items() if key not in _SET_BY_SERVERS}


def _label_lines(labels: list[Label]) -> Iterator[str]:
    """``labels`` as YAML, in the form of the services of a Compose file."""
    from lictor.connect.intentions.allow_label import LABEL  # here, so that writes start faster

    for label in labels:
        yield f"{quoted(label.service)}:  # {', '.join(label.containers)}"
        yield "  labels:"
        yield f"    {LABEL}: {quoted(label.allow)}"


def _lines(entries: list[dict[str, Any]]) -> Iterator[str]:
    yield "Entries = ["
    for entry in entries:
        yield "  {"
        yield from (f"    {key} = {_hcl(it)}" for key, it in entry.items() if key != "Sources")
        yield "    Sources = ["
        yield from (f"      {_hcl(source)}," for source in entry["Sources"])
        yield from ("    ]", "  },")
    yield "]"


def _hcl(value: object) -> str:
    if isinstance(value, dict):
        members = (
            f"{key if key.isalpha() and key[0].isupper() else _hcl(key)} = {_hcl(member)}"
            for key, member in value.items()
            if member is not None
        )
        return f"{{ {', '.join(members)} }}"
    if isinstance(value, list):
        return f"[{', '.join(map(_hcl, value))}]"
    # inside ${...}, HCL reads neither quotes nor escapes
    return quoted(value).replace("${", r"\u0024{") if isinstance(value, str) else to_json(value)
