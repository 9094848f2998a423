"""``lictor event``."""

from __future__ import annotations

import msgspec

from lictor import phrases
from lictor.cli.api.settings import Http
from lictor.cli.console.flags import TEXT, flag
from lictor.cli.console.formats import format_flag, wants_json
from lictor.cli.console.regexps import compile_pattern
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, UsageError, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_data

from .base import command


class FiredEvent(msgspec.Struct, frozen=True, rename="pascal"):
    """The event as the agent fired it."""

    id: str = msgspec.field(name="ID")


def filter_query(node: str, service: str, tag: str) -> dict[str, str | None]:
    """The query parameters for an event's filters. Raises Failure for an invalid filter."""
    filters = {"node": node, "service": service, "tag": tag}
    for kind, pattern in filters.items():
        try:
            compile_pattern(pattern)
        except ValueError as error:
            raise Failure(f"Error in -{kind}: {error}") from error
    if tag and not service:
        raise Failure("Error: -tag needs -service, whose tags it matches")
    return {kind: pattern or None for kind, pattern in filters.items()}


@command("event", usage="[options] [PAYLOAD]", max_args=1, http=Http.SERVER)
@flag("-name", TEXT, "The event's name, by which watches select it.", default="")
@flag("-node", TEXT, "Only for nodes whose name matches this regular expression.", default="")
@flag("-service", TEXT, "Only for nodes with a service that matches this regexp.", default="")
@flag("-tag", TEXT, "Only for nodes whose -service has a tag that matches this regexp.", default="")
@format_flag
def event(
    agent: HTTPClient,
    args: tuple[str, ...],
    name: str,
    node: str,
    service: str,
    tag: str,
    format: str,
) -> None:
    """Fires a user event, which gossip spreads through the cluster.

    It reaches every member within seconds. Events are not persisted: only
    handlers and watches that are running at the time see it.

    $ lictor event -name=deploy 1609030
    $ lictor event -name=restart -service='^web$'
    """
    as_json = wants_json(format)
    if not name:
        raise UsageError("Error: -name is required")
    query = filter_query(node, service, tag)
    with error_prefix(phrases.AGENT_QUERY_FAILED):
        agent.get("/v1/agent/self")
    payload = args[0].encode(errors="surrogateescape") if args else b""
    with error_prefix("Error firing event"):
        answer = agent.put(f"/v1/event/fire/{name}", query, body=payload)
        fired = answer.decode(FiredEvent)
    if as_json:
        echo_data(to_json(answer.value()))
    else:
        echo(f"Event ID: {fired.id}")
