"""``lictor operator federation``: the status of replication, and joining the primary."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Sequence
from hashlib import sha256
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

import msgspec

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import Group
from lictor.cli.console.columns import columns
from lictor.cli.console.diff import diff_lines, echo_diff
from lictor.cli.console.flags import BOOL, TEXT, flag
from lictor.cli.console.formats import format_flag, read_text_file, wants_json
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.files import GITIGNORE, IGNORE_ALL, saving
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_block, echo_data, echo_styled
from lictor.registry.model.federation import FederationStatus
from lictor.registry.model.join import Difference, Effect
from lictor.runtime.os_text import open_error
from lictor.runtime.text import decode_verbatim

FEDERATION: Final = "/v1/lictor/federation"
EXIT_NOT_FEDERATED: Final = 2
JOIN_TIMEOUT: Final = 600.0
MAX_FILE_NAME: Final = 200

federation = Group(
    "federation",
    summary="Show replication, and join the primary datacenter",
    help="""
    Shows what a secondary datacenter replicates from the primary, and joins one
    that has records of its own.

    $ lictor operator federation status
    $ lictor operator federation join -dry-run
    """,
)


@federation.command("status", http=Http.SERVER, summary="Show the status of replication")
@format_flag
def show_status(agent: HTTPClient, format: str) -> int:
    """Prints the state of each stream that the datacenter replicates.

    Exits 0 in the primary and if every stream is replicating, 2 if one is not,
    and 1 on an error.

    $ lictor operator federation status -datacenter=dc2
    """
    as_json = wants_json(format)
    with error_prefix("Error reading the status of federation"):
        answer = agent.get(FEDERATION)
        status = answer.decode(FederationStatus)
    behind = [it for it in status.streams if it.state != "replicating"]
    if as_json:
        echo_data(to_json(answer.value()))
    elif status.datacenter == status.primary_datacenter:
        echo(f"{status.datacenter} is the primary datacenter.")
    else:
        echo(f"{status.datacenter} is a secondary of {status.primary_datacenter}.", "")
        rows = [
            (it.name, it.state, str(it.index), f"{it.lag_seconds:.0f}s") for it in status.streams
        ]
        echo_block(columns([("Stream", "State", "Index", "Lag"), *rows]))
        if causes := [
            f"{it.name}: {it.last_error_message}" for it in behind if it.last_error_message
        ]:
            echo("", *causes)
    return EXIT_NOT_FEDERATED if behind else 0


class Plan(msgspec.Struct, frozen=True, rename="pascal"):
    """A join's plan. The replaced records stay documents, so that no field of them is lost."""

    datacenter: str
    primary_datacenter: str
    streams: list[str]
    differences: list[Difference]
    effects: list[Effect]
    effect_count: int
    authority: list[str]
    warnings: list[str]
    problems: list[str]
    replaced_local: dict[str, list[dict[str, Any]]]
    replaced_primary: dict[str, list[dict[str, Any]]]
    digest: str


@federation.command("join", http=Http.SERVER, summary="Join this datacenter to the primary")
@flag("-dry-run", BOOL, "Show the differences, and change nothing.")
@flag("-yes", BOOL, "Do not ask before joining.")
@flag("-digest", TEXT, "Join without asking, if the plan still has this digest.", default="")
@flag("-keep", TEXT, "The side that wins each conflict: primary or local.", default="")
@flag("-keep-local", TEXT, "A record whose local version wins. Repeatable.", multiple=True)
@flag(
    "-keep-primary",
    TEXT,
    "A record whose version in the primary wins, or that is not to be copied there. Repeatable.",
    multiple=True,
)
@flag("-accept-changes", BOOL, "Accept the listed changes of verdicts, routing and permissions.")
@flag("-tokens", TEXT, "What this datacenter's own tokens become: local or global.", default="")
@flag("-primary-token", TEXT, "A management token of the primary; -token by default.", default="")
@flag("-primary-token-file", TEXT, "A file with that token.", default="")
@flag("-backup", TEXT, "The folder for the backup; join-DIGEST by default.", default="")
@format_flag
def join(
    agent: HTTPClient,
    dry_run: bool,
    yes: bool,
    digest: str,
    backup: str,
    format: str,
    **choices: Any,
) -> None:
    """Shows how a secondary datacenter differs from the primary, and then joins it.

    Records that only the secondary has are copied to the primary, and its tokens
    become local tokens. A snapshot and the replaced records are saved in a folder
    first. If a join is interrupted, run it again. It needs a management token of
    each datacenter.

    $ lictor operator federation join -dry-run -primary-token-file=dc1.token
    $ lictor operator federation join -keep=primary -keep-local=intention/web/db
    """
    as_json, body = wants_json(format), _body(**choices)
    with error_prefix("Error comparing the datacenters"):
        answer = agent.request("POST", f"{FEDERATION}/plan", body=body, timeout=JOIN_TIMEOUT)
        plan = answer.decode(Plan)
    if as_json:
        echo_data(to_json(answer.value()))
    else:
        _print(plan)
    if not plan.streams:
        return
    obstacles = _obstacles(plan, digest, accepts_changes=choices["accept_changes"])
    if dry_run:
        echo(*(f"Before a join: {text}" for text in obstacles), "Nothing was changed.", err=as_json)
        return
    if obstacles:
        raise Failure(*(f"Error: {text}" for text in obstacles))
    if not (yes or digest):
        _ask(plan)
    folder = Path(backup or f"join-{plan.digest}")
    _back_up(agent, plan, folder)
    echo(f"Saved a snapshot and the replaced records in {folder}", err=as_json)
    with error_prefix("Error joining; run the command again to finish what has begun"):
        body["Digest"] = plan.digest
        agent.request("PUT", f"{FEDERATION}/join", body=body, timeout=JOIN_TIMEOUT)
    echo(f"Joined {plan.datacenter} to {plan.primary_datacenter}.", err=as_json)
    if plan.authority:
        echo("The CA changes in the background: see lictor operator federation status", err=as_json)


def _body(primary_token: str, primary_token_file: str, **choices: Any) -> dict[str, Any]:
    if primary_token_file:
        failing = "Error loading the primary's token"
        if not (primary_token := read_text_file(primary_token_file, failing=failing).strip()):
            raise Failure(f"{failing}: {primary_token_file} is empty")
    named = {name.title().replace("_", ""): value for name, value in choices.items()}
    return {"PrimaryToken": primary_token, **named}


def _obstacles(plan: Plan, digest: str, *, accepts_changes: bool) -> list[str]:
    found = list(plan.problems)
    if digest not in {"", plan.digest}:
        found.append(f"the plan has changed since it had the digest {digest}")
    if any(it.action == "undecided" for it in plan.differences):
        found.append("decide the conflicts with -keep, -keep-local or -keep-primary")
    if plan.effect_count and not accepts_changes:
        found.append("avoid the changes of behavior, or accept them with -accept-changes")
    return found


def _ask(plan: Plan) -> None:
    echo(f'Join {plan.datacenter} to {plan.primary_datacenter}? Only "yes" proceeds.', err=True)
    answer = sys.stdin.buffer.readline() if sys.stdin else b""
    # In UTF-16 the line ends inside its line feed, and that half of a character is ignored.
    if decode_verbatim(answer, "ignore").strip() != "yes":
        raise Failure("Nothing was changed. To join without being asked, use -digest or -yes.")


def _back_up(agent: HTTPClient, plan: Plan, folder: Path) -> None:
    """Save a snapshot, and each replaced record in the form that the API takes."""
    from lictor.cli.commands.snapshot.command import save_verified

    sides = {plan.datacenter: plan.replaced_local, plan.primary_datacenter: plan.replaced_primary}
    files = {
        folder / datacenter / record.get("Kind", table) / f"{_file_name(record)}.json": record
        for datacenter, tables in sides.items()
        for table, records in tables.items()
        for record in records
    }
    path = folder
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        if not any(folder.iterdir()):
            (folder / GITIGNORE).write_bytes(IGNORE_ALL)
        for path, record in files.items():
            content = to_json({k: v for k, v in record.items() if k != "SecretID"}).encode() + b"\n"
            path.parent.mkdir(parents=True, exist_ok=True)
            if not path.exists() or path.read_bytes() != content:
                with saving(path, replace=False) as file:
                    file.write(content)
    except OSError as error:
        reason = open_error(error, str(path))
        raise Failure(f"Error saving the backup; nothing was changed: {reason}") from error
    if not (snapshot := folder / f"{plan.datacenter}-{plan.digest}.snap").exists():
        save_verified(agent, str(snapshot))


def _file_name(record: dict[str, Any]) -> str:
    parts = (record.get("Namespace"), record.get("AccessorID") or record["Name"])
    name = quote("/".join(filter(None, parts)), safe="")
    if len(name) <= MAX_FILE_NAME:
        return name
    return f"{name[:MAX_FILE_NAME]}-{sha256(name.encode()).hexdigest()[:12]}"


def _print(plan: Plan) -> None:
    here, primary = plan.datacenter, plan.primary_datacenter
    if not plan.streams:
        echo(f"{here} follows {primary}; there is nothing to join.")
        return
    rows: list[Sequence[str]]
    for where, title in (("local", f"Only in {here}"), ("primary", f"Only in {primary}")):
        rows = [("", it.action, it.id, it.detail) for it in plan.differences if it.where == where]
        _section(title, rows)
    if both := [it for it in plan.differences if it.where == "both"]:
        echo_styled("Different in both", bold=True)
        for it in both:
            echo(f"  {it.action}  {it.id}  {it.detail}".rstrip())
            if it.local:
                sides = [(here, it.local), (primary, it.primary)]
                (lost, old), (kept, new) = reversed(sides) if it.action == "overwrite" else sides
                echo(f"  (- {lost}, + {kept})")
                echo_diff(diff_lines(f"{old}\n".encode(), f"{new}\n".encode()))
        echo("")
    rows = [
        ("", it.datacenter, it.kind, it.subject, f"{it.before} -> {it.after}")
        for it in plan.effects
    ]
    if more := plan.effect_count - len(rows):
        rows.append(("", "", "", f"and {more} more", ""))
    _section("Changes of behavior", rows)
    _section("Certificate authority", [("", text) for text in plan.authority])
    _section("Warnings", [("", text) for text in plan.warnings])
    counts = Counter(it.action for it in plan.differences)
    summary = ", ".join(f"{count} {action}" for action, count in sorted(counts.items()))
    echo(f"Streams to join: {', '.join(plan.streams)}", f"Records: {summary or 'no differences'}")
    echo(f"Digest: {plan.digest}")


def _section(title: str, rows: Sequence[Sequence[str]]) -> None:
    if rows:
        echo_styled(title, bold=True)
        echo(*map(str.rstrip, columns(rows).splitlines()), "")
