"""``lictor intention explain``: the decision on a call, and its reason."""

from __future__ import annotations

from typing import Final

import msgspec

from lictor.cli.api.intentions import Intention
from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command
from lictor.cli.console.columns import columns
from lictor.cli.console.flags import TEXT, flag
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_block, echo_data

EXPLAIN: Final = "/v1/lictor/intentions/explain"

UNKNOWN: Final = 2
"""The exit code when the request to the agent failed."""


class Considered(msgspec.Struct, frozen=True, rename="pascal"):
    """An intention that was evaluated."""

    rule: Intention
    applies: bool
    decides: bool

    @property
    def outcome(self) -> str:
        """The rule's effect on the decision. A label can shadow the rule too."""
        if self.decides:
            return "decides"
        return "shadowed" if self.applies else "does not match"


class SampleRequest(msgspec.Struct, frozen=True, rename="pascal"):
    """An HTTP request that an intention is about."""

    method: str
    path: str
    headers: tuple[tuple[str, str], ...] = ()

    @property
    def text(self) -> str:
        """The request on one line."""
        return ", ".join([f"{self.method} {self.path}", *map(": ".join, self.headers)])


class Sample(msgspec.Struct, frozen=True, rename="pascal"):
    """The decision on one request."""

    request: SampleRequest
    allowed: bool
    reason: str


class Explanation(msgspec.Struct, frozen=True, rename="pascal"):
    """The response of the explain endpoint."""

    allowed: bool
    reason: str
    index: int
    considered: tuple[Considered, ...] = ()
    unseen: str = ""
    warnings: tuple[str, ...] = ()
    samples: tuple[Sample, ...] = ()

    @property
    def decision(self) -> str:
        """The decision, with no more certainty than the agent has."""
        if self.samples:
            return "Depends on the HTTP request; plain TCP is denied"
        if self.allowed and (self.warnings or self.unseen):
            return "Allowed by the intentions"
        return "Allowed" if self.allowed else "Denied"


@command(
    "explain",
    usage="[options] SRC DST",
    max_args=2,
    http=Http.SERVER,
    summary="Explain why a connection or request is allowed or denied",
)
@flag("-path", TEXT, "Explain an HTTP request for this path.", default="")
@flag("-method", TEXT, "The request's method; GET by default with -path or -header.", default="")
@flag("-header", TEXT, "A header of the request, name:value. May be repeated.", multiple=True)
@flag("-port", TEXT, "The port of a container, if it is not the declared one.", default="")
@format_flag
def explain(
    agent: HTTPClient,
    args: tuple[str, ...],
    path: str,
    method: str,
    header: tuple[str, ...],
    port: str,
    format: str,
) -> int:
    """Prints whether SRC may connect to DST, and which intention decides.

    Lists every intention considered, in evaluation order. Exits 0 if the
    connection is allowed, 1 if it is denied, and 2 on an error.

    $ lictor intention explain web db

    If the intention has HTTP permissions, it denies a plain TCP connection, and
    the command prints its decision on sample requests. Explain one of your own:

    $ lictor intention explain -path=/admin -method=POST -header=x-user:eve web db

    A container's label lictor.allow can deny a call too, at some ports or at all:

    $ lictor intention explain -port=9187 prometheus db
    """
    as_json = wants_json(format)
    if len(args) != 2:
        raise Failure("Error: expected the two arguments SRC DST", code=UNKNOWN)
    query: dict[str, str | list[str] | None] = {
        "source": args[0],
        "destination": args[1],
        "path": path or None,
        "method": method or None,
        "header": list(header) or None,
        "port": port or None,
    }
    with error_prefix("Error explaining the connection", code=UNKNOWN):
        answer = agent.get(EXPLAIN, query)
        found = answer.decode(Explanation)
    if as_json:
        echo_data(to_json(answer.value()))
        return 0 if found.allowed else 1
    facts = [
        ["Decision:", found.decision],
        ["Reason:", found.reason],
        *(["Warning:", warning] for warning in found.warnings),
        *([["Not checked:", found.unseen]] if found.unseen else []),
        ["Read at index:", str(found.index)],
    ]
    echo_block(columns(facts))
    if found.samples:
        rows = [
            [one.request.text, "Allowed" if one.allowed else "Denied", one.reason]
            for one in found.samples
        ]
        echo("")
        echo_block(columns([["Sample request", "Decision", "Reason"], *rows]))
    if found.considered:
        head = ["Precedence", "Source", "Action", "Destination", "Outcome"]
        rows = [
            [
                str(one.rule.precedence),
                one.rule.source,
                one.rule.decision,
                one.rule.destination,
                one.outcome,
            ]
            for one in found.considered
        ]
        echo("")
        echo_block(columns([head, *rows]))
    return 0 if found.allowed else 1


explain.misuse_code = UNKNOWN
