"""``lictor members`` and ``lictor info``: an agent's member list and runtime statistics."""

from __future__ import annotations

from typing import Final

import msgspec

from lictor.cli.api.settings import Http
from lictor.cli.console.columns import columns
from lictor.cli.console.flags import BOOL, TEXT, flag
from lictor.cli.console.formats import format_flag, wants_json
from lictor.cli.console.regexps import compile_pattern
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, Silent, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_block, echo_data
from lictor.runtime.escaping import escape

from .base import command

STATUSES: Final = {0: "none", 1: "alive", 2: "leaving", 3: "left", 4: "failed"}
"""Serf's member states by number."""

NO_MATCH: Final = 2
"""The exit code of ``members`` when no member matches."""


class Member(msgspec.Struct, frozen=True, rename="pascal"):
    """A gossip member."""

    name: str
    addr: str
    port: int
    tags: dict[str, str]
    status: int

    @property
    def address(self) -> str:
        """Host and gossip port."""
        host = f"[{self.addr}]" if ":" in self.addr else self.addr
        return f"{host}:{self.port}"

    @property
    def kind(self) -> str:
        """The member type, from its ``role`` tag."""
        return {"consul": "server", "node": "client"}.get(self.tags.get("role", ""), "unknown")

    @property
    def segment(self) -> str:
        """The segment's display name."""
        if self.kind == "server":
            return "<all>"
        return self.tags.get("segment", "") or "<default>"

    @property
    def state(self) -> str:
        """The name of the status."""
        return STATUSES.get(self.status, "unknown")


class Self(msgspec.Struct, frozen=True, rename="pascal"):
    """The part of ``/v1/agent/self`` that ``info`` prints."""

    stats: dict[str, dict[str, str]]


@command("members", http=Http.CLIENT)
@flag("-detailed", BOOL, "Show every tag of every member.")
@flag("-filter", TEXT, "Only members that match this filter expression.", default="")
@flag("-segment", TEXT, "Only members of this network segment.", default="_all")
@flag("-status", TEXT, "Only members whose status matches this regular expression.", default=".*")
@flag("-wan", BOOL, "List the servers of all datacenters instead.")
@format_flag
def members(
    agent: HTTPClient,
    detailed: bool,
    filter: str,
    segment: str,
    status: str,
    wan: bool,
    format: str,
) -> None:
    """Lists the cluster's members, as the agent knows them from gossip.

    Servers come first. Exits 2 if no member matches.

    $ lictor members

    List the members that left or failed; show all tags:

    $ lictor members -status='left|failed'
    $ lictor members -detailed
    """
    as_json = wants_json(format)
    try:
        pattern = compile_pattern(status)
    except ValueError as error:
        raise Failure(f"Error in -status: {error}") from error
    query = {"segment": segment, "wan": "1" if wan else None, "filter": filter or None}
    with error_prefix("Error retrieving members"):
        answer = agent.get("/v1/agent/members", query)
        # A client agent has no WAN pool, and responds with null.
        everyone = answer.decode(list[Member] | None) or []  # type: ignore[arg-type]
    chosen = sorted(
        (one for one in everyone if pattern.search(one.state)),
        key=lambda one: (one.kind != "server", one.tags.get("segment", ""), one.name),
    )
    if not (everyone or wan or filter) and segment == "_all":  # an agent always knows itself
        echo("No member is visible. Give a token with node:read, as with -token-file.", err=True)
    if not chosen:
        raise Silent(code=NO_MATCH)
    if as_json:
        names = {(one.name, one.addr, one.port) for one in chosen}
        raw = answer.decode(list[dict[str, object]])
        echo_data(to_json([one for one in raw if (one["Name"], one["Addr"], one["Port"]) in names]))
    elif detailed:
        rows = [[one.name, one.address, one.state, _tags(one)] for one in chosen]
        echo_block(columns([["Node", "Address", "Status", "Tags"], *rows]))
    else:
        head = ["Node", "Address", "Status", "Type", "Build", "Protocol", "DC", "Segment"]
        echo_block(columns([head, *(_row(one) for one in chosen)]))


def _row(one: Member) -> list[str]:
    build = one.tags.get("build", "").partition(":")[0] or "< 0.3"
    protocol, datacenter = one.tags.get("vsn", ""), one.tags.get("dc", "")
    return [one.name, one.address, one.state, one.kind, build, protocol, datacenter, one.segment]


def _tags(one: Member) -> str:
    tags = one.tags | {"segment": one.segment}
    return ",".join(f"{key}={value}" for key, value in sorted(tags.items()))


@command("info", http=Http.CLIENT)
@format_flag
def info(agent: HTTPClient, format: str) -> None:
    """Prints the agent's runtime statistics: its role, gossip, and on a server Raft's indexes.

    $ lictor info
    """
    as_json = wants_json(format)
    with error_prefix("Error querying agent"):
        stats = agent.get("/v1/agent/self").decode(Self).stats
    if as_json:
        echo_data(to_json(stats))
        return
    for section, facts in sorted(stats.items()):
        echo(f"{section}:")
        for key, value in sorted(facts.items()):
            echo_block("\t" + escape(f"{key} = {value}"))
