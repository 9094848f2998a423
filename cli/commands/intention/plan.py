"""``lictor intention plan``: previews the effect of draft intentions on observed traffic."""

from __future__ import annotations

from typing import Any, Final

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command
from lictor.cli.console.documents import parse_entries
from lictor.cli.console.flags import TEXT, flag
from lictor.cli.console.formats import format_flag, read_text_file, wants_json
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_data

PLAN: Final = "/v1/lictor/intentions/plan"
MAX_NOTES: Final = 20

PARTIAL: Final = (
    "Warning: the draft concerns all services, but the token cannot read all their flows."
)

BREAKS: Final = 2
"""The exit code when a call would or may break."""


@command(
    "plan",
    usage="[options] FILE",
    max_args=1,
    http=Http.SERVER,
    summary="Preview which traffic draft intentions would break or allow",
)
@flag("-since", TEXT, "Only flows seen within this time, such as 24h; at least 30s.", default="")
@format_flag
def plan(agent: HTTPClient, args: tuple[str, ...], since: str, format: str) -> int:
    """Evaluates draft intentions against the traffic that proxies have seen. Writes nothing.

    FILE holds service-intentions entries in HCL or JSON, as for config write: one
    entry, a JSON list, or Entries = [...] in HCL; - is stdin. Every observed flow,
    open connection, declared upstream and gateway's route is evaluated under the
    current intentions and under the draft. "may break" means that the result
    depends on something that is not recorded: a header, or the exact path.

    Prints a line for each pair of services; -format=json has every flow.

    Exits 0 if nothing would break, 2 if something would or may, and 1 on an
    error.

    $ lictor intention plan api.hcl && lictor config write api.hcl
    """
    # imported here, so that the other commands start faster
    from lictor.connect.intentions import plan_text
    from lictor.connect.intentions.plan import Plan

    as_json = wants_json(format)
    if len(args) != 1:
        raise Failure("Error: expected one argument, the FILE with the draft")
    with error_prefix("Error planning intentions"):
        answer = agent.post(PLAN, {"since": since or None}, body=_draft(args[0]))
        found = answer.decode(Plan)
    for why in found.unseen:
        echo(f"Warning: the plan may miss calls: {why}", err=True)
    for name in found.unknown_added[:MAX_NOTES]:
        echo(f"Note: {plan_text.unknown_name(name)}", err=True)
    if answer.is_filtered and not found.unseen:
        echo(PARTIAL, err=True)
    if as_json:
        echo_data(to_json(answer.value()))
    else:
        echo(*plan_text.plan_lines(found))
    return BREAKS if any(map(plan_text.breaks, found.calls)) else 0


def _draft(path: str) -> list[Any]:
    failing = "Error reading the config entry"
    text = read_text_file(path, failing=failing)
    try:
        return parse_entries(text)
    except ValueError as error:
        raise Failure(f"Error in {path}: {error}") from error
