"""``lictor intention plan``: previews the effect of draft intentions on observed traffic."""

from __future__ import annotations

from collections import Counter
from typing import Any, Final

import msgspec

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command
from lictor.cli.console.documents import parse_entries
from lictor.cli.console.flags import TEXT, flag
from lictor.cli.console.formats import format_flag, read_text_file, wants_json
from lictor.client.http.blocking import HTTPClient
from lictor.plurals import counted
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_data
from lictor.registry.compat.timestamps import rfc3339

PLAN: Final = "/v1/lictor/intentions/plan"

PARTIAL: Final = (
    "Warning: the draft concerns all services, but the token cannot read all their flows."
)

BREAKS: Final = 2
"""The exit code when a flow would or may break."""

EFFECTS: Final = {
    "breaks": "would break",
    "may break": "may break",
    "opens": "would open",
    "may open": "may open",
}


class Verdict(msgspec.Struct, frozen=True, rename="pascal"):
    """A possible verdict, with its reason."""

    reason: str


class Change(msgspec.Struct, frozen=True, rename="pascal"):
    """A flow whose verdict would change."""

    effect: str
    source: str
    destination: str
    count: int
    last_seen: int
    before: tuple[Verdict, ...]
    after: tuple[Verdict, ...]
    method: str = ""
    path: str = ""

    @property
    def lines(self) -> list[str]:
        """The output lines for this change."""
        what = f"{self.method} {self.path}" if self.path else "connections"
        ends = f"{self.source} => {self.destination}"
        return [
            f"{self.effect}: {ends}, {what} ({self.count} seen, last {rfc3339(self.last_seen)})",
            f"  today  {' or '.join(one.reason for one in self.before)}",
            f"  then   {' or '.join(one.reason for one in self.after)}",
        ]


class Plan(msgspec.Struct, frozen=True, rename="pascal"):
    """The response of the plan endpoint."""

    evaluated: int = msgspec.field(name="Judged")
    changes: tuple[Change, ...]

    @property
    def breaks(self) -> bool:
        """Whether something would break, or may."""
        return any(one.effect in {"breaks", "may break"} for one in self.changes)

    @property
    def summary(self) -> str:
        """The last line: how many flows were evaluated, and how many would change."""
        counts = Counter(one.effect for one in self.changes)
        parts = [f"{counts[effect]} {words}" for effect, words in EFFECTS.items() if counts[effect]]
        return f"Of {counted(self.evaluated, 'flow')} {', '.join(parts) or 'none would change'}."


@command(
    "plan",
    usage="[options] FILE",
    http=Http.SERVER,
    summary="Preview which traffic draft intentions would break or allow",
)
@flag("-since", TEXT, "Only flows seen within this time, such as 24h.", default="")
@format_flag
def plan(agent: HTTPClient, args: tuple[str, ...], since: str, format: str) -> int:
    """Evaluates draft intentions against the traffic that proxies have seen. Writes nothing.

    FILE holds service-intentions entries in HCL or JSON, as for config write: one
    entry, a JSON list, or Entries = [...] in HCL; - is stdin. Every observed flow
    is evaluated under the current intentions and under the draft. "may break"
    means that the result depends on something that is not recorded: a header, or
    the exact path.

    Exits 0 if nothing would break, 2 if something would or may, and 1 on an
    error.

    $ lictor intention plan api.hcl && lictor config write api.hcl
    """
    as_json = wants_json(format)
    if len(args) != 1:
        raise Failure("Error: expected one argument, the FILE with the draft")
    with error_prefix("Error planning intentions"):
        answer = agent.post(PLAN, {"since": since or None}, body=_draft(args[0]))
        found = answer.decode(Plan)
    if answer.is_filtered:
        echo(PARTIAL, err=True)
    if as_json:
        echo_data(to_json(answer.value()))
        return BREAKS if found.breaks else 0
    for one in found.changes:
        echo(*one.lines, "")
    echo(found.summary)
    return BREAKS if found.breaks else 0


def _draft(path: str) -> list[Any]:
    failing = "Error reading the config entry"
    text = read_text_file(path, failing=failing)
    try:
        return parse_entries(text)
    except ValueError as error:
        raise Failure(f"Error in {path}: {error}") from error
