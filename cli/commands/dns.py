"""``lictor dns``."""

from __future__ import annotations

from typing import Final

from lictor.cli.api.settings import Http
from lictor.cli.console.columns import columns
from lictor.cli.console.flags import BOOL, UINT, flag
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo_block, echo_data
from lictor.registry.model.dns_explanation import ConsideredInstance, DNSExplanation
from lictor.runtime.escaping import escape

from .base import Group

EXPLAIN: Final = "/v1/lictor/dns/explain"

UNKNOWN: Final = 2
"""The exit code when the request to the agent failed."""


dns = Group(
    "dns",
    help="""
    Explains how the agent answers DNS queries.

    $ lictor dns explain web.service.consul SRV
    """,
)


@dns.command(
    "explain",
    usage="[options] NAME [TYPE]",
    max_args=2,
    misuse_code=UNKNOWN,
    http=Http.SERVER,
    summary="Explain the response to a query, and why instances are left out",
)
@flag("-tcp", BOOL, "Explain the response over TCP instead of UDP.")
@flag("-bufsize", UINT, "The client's EDNS buffer size; 0 for a client without EDNS.", default=0)
@format_flag
def explain(agent: HTTPClient, args: tuple[str, ...], tcp: bool, bufsize: int, format: str) -> int:
    """Prints the agent's response to a DNS query, and the reasons for it.

    Lists every instance considered, and whether it is in the answer or why it is
    left out. Without an answer, it names the cause and its fix. It shows only what
    the token may read. TYPE defaults to A. Exits 0 if the response has answer
    records, 1 if it has none, and 2 on an error.

    $ lictor dns explain web.service.consul
    $ lictor dns explain -bufsize=1232 web.service.consul SRV
    """
    as_json = wants_json(format)
    if not args:
        raise Failure("Error: expected the arguments NAME [TYPE]", code=UNKNOWN)
    query = {
        "name": args[0],
        "type": args[1] if len(args) == 2 else "A",
        "transport": "tcp" if tcp else "udp",
        "bufsize": str(bufsize),
    }
    with error_prefix("Error explaining the name", code=UNKNOWN):
        answer = agent.get(EXPLAIN, query)
        found = answer.decode(DNSExplanation)
    if as_json:
        echo_data(to_json(answer.value()))
    else:
        echo_block(_shown(found))
    return 0 if found.answers else 1


def _shown(found: DNSExplanation) -> str:
    parts = [columns(_summary(found))]
    if found.considered:
        head = ["Node", "Service", "Address", "Status", "Outcome"]
        rows = [
            [one.node, one.id, f"{one.address}:{one.port}", one.status, _outcome(one)]
            for one in found.considered
        ]
        parts.append(columns([head, *rows]))
    sections = {
        "Answer": found.answers,
        "Authority": found.authority,
        "Additional": found.additional,
    }
    parts += [
        "\n".join([f"{name}:", *map(escape, lines)]) for name, lines in sections.items() if lines
    ]
    return "\n\n".join(parts)


def _summary(found: DNSExplanation) -> list[list[str]]:
    """The summary, as rows of label and value."""
    parts = [f'{name.lower()} "{value}"' for name, value in found.lookup.items()]
    chosen = sum(one.answered for one in found.considered)
    rows = [
        ["Question:", f"{found.name} {found.type} over {found.transport.upper()}"],
        ["Read as:", ", ".join([found.kind, *parts])],
        *(["Note:", note] for note in found.notes),
        ["Reply:", f"{found.rcode}, answers: {len(found.answers)}"],
    ]
    if found.reason:
        rows.append(["Because:", found.reason])
    if found.fix:
        rows.append(["Fix:", found.fix])
    if found.unseen:
        rows.append(["Not checked:", found.unseen])
    if found.considered:
        rows.append(["Instances:", f"{chosen} of {len(found.considered)} answered"])
    if found.ttl is not None:
        rows.append(["TTL:", f"{found.ttl} s: {found.ttl_rule}"])
    cut = ", TC is set: the client retries over TCP" if found.truncated else ""
    rows.append(["Size:", f"{found.size} of at most {found.max_size} bytes{cut}"])
    if not found.unseen:
        rows.append(["Read at index:", str(found.index)])
    return rows


def _outcome(instance: ConsideredInstance) -> str:
    return "answered" if instance.answered else f"left out: {instance.reason}"
