"""``lictor audit``: the log of who changed what."""

from __future__ import annotations

import io
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, cast

import msgspec

from lictor.cli.api.settings import Http
from lictor.cli.console.columns import columns
from lictor.cli.console.flags import TEXT, UINT, flag
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.core.response import decode
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_block, echo_data
from lictor.registry.model.audit import OUTCOMES, AuditMatch, BrokenChain, ExportEnd
from lictor.registry.model.audit import verify as verify_chain
from lictor.runtime.os_text import open_error
from lictor.runtime.text import encoding_of

from .base import Group

AUDIT: Final = "/v1/lictor/audit"
PAGE: Final = 1000
MAX_LINE: Final = 1 << 20
EXIT_BROKEN: Final = 2
EVICTED: Final = "Error: records were evicted during the export; try again"

audit = Group(
    "audit",
    help="""
    Reads the audit log: every change with its time, token accessor and address,
    and denied attempts. The records are chained by their hashes.

    $ lictor audit list
    $ lictor audit export > audit.jsonl
    $ lictor audit verify audit.jsonl
    """,
)


class Sealed(msgspec.Struct, frozen=True, rename="pascal"):
    """What links a record into the chain."""

    seq: int
    hash: str
    prev_protected: str = ""


@audit.command("list", http=Http.SERVER, summary="List or search audit records")
@flag("-object", TEXT, "Only records that name this object, or a part of it.", default="")
@flag("-accessor", TEXT, "The start of an accessor, or a part of a description.", default="")
@flag("-operation", TEXT, "Only operations that contain this text.", default="")
@flag("-outcome", TEXT, f"Only this outcome: {', '.join(OUTCOMES)}.", default="")
@flag("-since", TEXT, "Only records at or after this RFC 3339 time.", default="")
@flag("-until", TEXT, "Only records at or before this RFC 3339 time.", default="")
@flag("-after", TEXT, "Begin after this record number; by default, show the newest.", default="")
@flag("-before", TEXT, "End before this record number.", default="")
@flag("-limit", UINT, f"The number of records, at most {PAGE}.", default=50)
@format_flag
def list_(agent: HTTPClient, limit: int, format: str, **search: str) -> None:
    """Lists audit records, oldest first. The filters search the whole log.

    $ lictor audit list -limit=200
    $ lictor audit list -object=kv/app/pool -since=2026-03-01T09:00:00Z
    """
    as_json = wants_json(format)
    query = {name.rstrip("_"): text for name, text in search.items() if text}
    with error_prefix("Error reading the audit log"):
        response = agent.get(f"{AUDIT}/search", query | {"limit": str(limit)})
        records = response.decode(list[AuditMatch])
    if as_json:
        echo_data(to_json(response.value()))
        return
    rows = [
        (
            str(r.seq),
            r.time,
            f"{r.accessor} ({r.token_description})" if r.token_description else r.accessor or "-",
            r.address or "-",
            r.operation,
            r.outcome,
            " ".join(r.objects),
        )
        for r in records
    ]
    echo_block(
        columns([("Seq", "Time", "Accessor", "Address", "Operation", "Outcome", "Objects"), *rows])
    )


@audit.command("export", http=Http.SERVER, summary="Print the audit log as JSON lines")
@flag("-after", UINT, "Begin after this record number.", default=0)
def export(agent: HTTPClient, after: int) -> None:
    """Prints the retained records, one per line, and then a line that marks the end.

    $ lictor audit export > audit.jsonl
    """
    for line in _exported(agent, after):
        echo_data(line)


@audit.command(
    "verify", usage="[options] [FILE]", max_args=1, http=Http.SERVER, summary="Check the hash chain"
)
def verify(agent: HTTPClient, args: tuple[str, ...]) -> None:
    """Checks the cluster's audit log, or an export or audit file; - is stdin.

    Exits 2, naming the entry, if one was changed, removed or moved. Keep the hash
    that it prints elsewhere: someone who rewrites the whole chain changes it.

    $ lictor audit verify /var/log/lictor/audit.jsonl
    """
    try:
        found, has_end = verify_chain(_read(args[0]) if args else _exported(agent, 0))
    except BrokenChain as error:
        raise Failure(f"Error: {error}", code=EXIT_BROKEN) from error
    if not found.last:
        raise Failure("Error: there are no audit records")
    echo(f"Entries {found.first} to {found.last} are intact. Last hash: {found.hash}")
    if found.complete_from:
        echo(f"Before entry {found.complete_from}, only the protected entries are retained.")
    if not has_end:
        echo("Warning: without an end line, entries may be missing at either end.", err=True)


def _exported(agent: HTTPClient, after: int) -> Iterator[bytes]:
    """The records up to the one that is the newest now, and the end line."""
    with error_prefix("Error reading the audit log"):
        newest = agent.get(AUDIT, {"limit": "1", "all": ""}).decode(list[Sealed])
        end, all_protected = ExportEnd(0, after, ""), True
        while newest and end.last < newest[0].seq:
            query = {"after": str(end.last), "limit": str(PAGE), "all": ""}
            lines = list(map(bytes, agent.get(AUDIT, query).decode(list[msgspec.Raw])))
            if not lines:
                raise Failure(EVICTED)
            for line in lines:
                record = decode(line, Sealed)
                all_protected &= not end.first or record.prev_protected == end.hash
                is_after_gap = bool(end.first) and record.seq != end.last + 1
                if record.seq <= end.last or (is_after_gap and not all_protected):
                    raise Failure(EVICTED)
                complete_from = record.seq if is_after_gap else end.complete_from
                end = ExportEnd(end.first or record.seq, record.seq, record.hash, complete_from)
                yield line
    if end.first:
        yield end.line


def _read(path: str) -> Iterable[bytes]:
    """The lines of a file as they were hashed: in UTF-8, and without their ends."""
    try:
        with sys.stdin.buffer if path == "-" else Path(path).open("rb") as source:
            # A second buffer's peek waits until a slow pipe has filled it.
            file = io.BufferedReader(cast("io.RawIOBase", source))
            text = io.TextIOWrapper(file, encoding_of(file.peek()), "replace", newline="\n")
            while line := text.readline(MAX_LINE):
                yield line.removesuffix("\n").removesuffix("\r").encode()
    except OSError as error:
        raise Failure(f"Error reading the audit file: {open_error(error, path)}") from error
