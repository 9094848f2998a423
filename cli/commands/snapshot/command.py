"""``lictor snapshot``."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, Final

from msgspec import to_builtins

from lictor import phrases
from lictor.cli.api.settings import Http
from lictor.cli.commands.base import Group
from lictor.cli.console.columns import columns
from lictor.cli.console.flags import BOOL, DURATION, INT, TEXT, UINT, flag
from lictor.cli.console.formats import format_flag, wants_json
from lictor.cli.console.progress import progress
from lictor.client.core.response import KNOWN_LEADER, Response
from lictor.client.errors import AgentError, Refused, Unreachable, parsing_response
from lictor.client.http.blocking import HTTPClient, Upload
from lictor.process.errors import Failure, error_prefix
from lictor.process.files import saving
from lictor.process.json_output import to_json
from lictor.process.output_file import present_start, regular_target, require_replaceable
from lictor.process.terminal import echo, echo_block, echo_data
from lictor.registry.snapshots.archive import Damaged, Meta, is_consul_archive, peek_meta, verify
from lictor.registry.snapshots.ownership import is_same_cluster
from lictor.runtime.os_text import open_error, os_reason

if TYPE_CHECKING:
    from lictor.registry.snapshots.losses import Loss, RevivedToken

TRANSFER_TIMEOUT: Final = 600.0
"""The read timeout, in seconds, while the agent saves or restores a snapshot."""
DRY_RUN: Final = "/v1/lictor/snapshot/dry-run"
CHUNK_BYTES: Final = 1 << 20

snapshot = Group(
    "snapshot",
    help="""
    Saves, restores and inspects snapshots of the whole cluster state: the
    catalog, keys, sessions, intentions and ACLs.

    $ lictor snapshot save backup.snap
    $ lictor snapshot inspect backup.snap
    $ lictor snapshot restore backup.snap
    """,
)


@snapshot.command(
    "save",
    usage="[options] FILE",
    max_args=1,
    http=Http.SERVER,
    summary="Save a snapshot to a file",
)
@flag(
    "-append-filename", TEXT, "Add to the file's name: any of version,dc,node,status.", default=""
)
def save(agent: HTTPClient, args: tuple[str, ...], append_filename: str) -> None:
    """Saves a snapshot of the cluster state to a file, and verifies it.

    The file contains secrets, so only its owner may read it. It is written
    atomically: a failed save leaves an existing file untouched. The command
    replaces only an empty file, or a snapshot of the same cluster.

    $ lictor snapshot save backup.snap
    """
    path = _only(args)
    if append_filename:
        extension = Path(path).suffix
        parts = _name_parts(agent, set(append_filename.split(",")))
        path = "-".join([path.removesuffix(extension), *parts]) + extension
    index = save_verified(agent, path).index
    echo(f"{phrases.SNAPSHOT_SAVED} {index}")


def _name_parts(agent: HTTPClient, names: set[str]) -> list[str]:
    """The values that ``-append-filename`` names, in a fixed order."""
    if unknown := sorted(names - {"version", "dc", "node", "status"}):
        raise Failure(
            f'Error: -append-filename takes version, dc, node and status, not "{unknown[0]}"'
        )
    with error_prefix("Error reading the agent's configuration"), parsing_response():
        described = agent.get("/v1/agent/self").decode(dict[str, Any])
        config = described["Config"]
        datacenter = agent.settings.datacenter or config["Datacenter"]
        values = {"version": config["Version"], "dc": datacenter}
        if "node" in names:
            values["node"] = config["NodeName"]
        if "status" in names:
            is_leader = described["Stats"]["consul"].get("leader") == "true"
            values["status"] = "leader" if is_leader else "follower"
        return [value.replace("/", "_") for name, value in values.items() if name in names]


@snapshot.command("agent", http=Http.SERVER, summary="Save snapshots periodically")
@flag("-interval", DURATION, "The time between snapshots; 0 saves one and exits.", default=3600.0)
@flag("-retain", INT, "How many of this cluster's snapshots to keep; 0 keeps all.", default=30)
@flag("-local-path", TEXT, "The directory to save snapshots in.", default=".")
@flag("-lock-key", TEXT, "The lock that elects the agent to save.", default="consul-snapshot/lock")
@flag("-max-failures", INT, "Release the lock after this many failures in a row.", default=3)
@flag("-prefix", TEXT, "The file name prefix, before the timestamp.", default="consul")
def snapshot_agent(
    agent: HTTPClient,
    interval: float,
    retain: int,
    local_path: str,
    lock_key: str,
    max_failures: int,
    prefix: str,
) -> None:
    """Saves snapshots to a local directory periodically, until it is stopped.

    Run it on several hosts for high availability: the lock holder saves, and
    another takes over if it fails. Servers can also save snapshots themselves;
    see the snapshot_agent setting.

    $ lictor snapshot agent -interval=30m -retain=48 -local-path=/var/backups/lictor

    Save one snapshot and exit:

    $ lictor snapshot agent -interval=0 -local-path=/var/backups/lictor
    """
    from lictor.registry.snapshots.schedule import Schedule

    from .agent import SnapshotRunner

    directory = Path(local_path)
    if not directory.is_dir():
        raise Failure(f"-local-path is not a directory: {local_path}")
    schedule = Schedule(directory=directory, interval=interval, retain=retain, prefix=prefix)
    backups = SnapshotRunner(schedule, lambda path: save_verified(agent, str(path)))
    if interval <= 0:
        backups.save_one()
    else:
        backups.run(agent, lock_key, max_failures=max_failures)


def save_verified(agent: HTTPClient, path: str) -> Meta:
    """Save to ``path``, verify what was saved, and return its metadata."""
    target = regular_target(path)
    require_replaceable(path, "snapshot", peek_meta)
    try:
        with saving(target, label="unverified") as file:
            with error_prefix("Error saving snapshot"):
                _download(agent, file)
            file.seek(0)
            meta = verify(file)
            _require_same_cluster(target, meta)
    except Damaged as error:
        raise Failure(
            f"Error: the agent sent a damaged snapshot, which was not saved: {error}"
        ) from error
    except OSError as error:
        if error.filename2:
            message = f"Error renaming {error.filename} to {path}: {os_reason(error)}"
            raise Failure(message) from error
        raise _not_written(error) from error
    return meta


def _require_same_cluster(path: Path, saved: Meta) -> None:
    """The file at ``path`` may be the last backup of servers that have lost their data."""
    start = present_start(path)
    if start and not is_same_cluster(peek_meta(start), saved):
        raise Failure(
            f"Error: {path} is a snapshot of another cluster, so it was not replaced",
            "If the servers have lost their data, restore that file. Otherwise check the address,",
            "choose another name, or move that file away.",
        )


def _not_written(error: OSError) -> Failure:
    reason = open_error(error, error.filename) if error.filename else os_reason(error)
    return Failure(f"Error writing the snapshot: {reason}")


def _only(args: tuple[str, ...]) -> str:
    if not args:
        raise Failure("Error: FILE is required")
    return args[0]


def _download(agent: HTTPClient, file: BinaryIO) -> None:
    with (
        progress("Saving", None, in_bytes=True) as advance,
        agent.open("GET", "/v1/snapshot", timeout=TRANSFER_TIMEOUT) as answer,
    ):
        if answer.headers.get(KNOWN_LEADER) == "false":
            echo("Warning: the server has no leader, and may lack the latest writes", err=True)
        while chunk := answer.read(CHUNK_BYTES):
            advance(len(chunk))
            try:
                file.write(chunk)
            except OSError as error:  # or the client would report a broken connection
                raise _not_written(error) from error


@snapshot.command(
    "restore",
    usage="[options] FILE",
    max_args=1,
    http=Http.SERVER,
    summary="Restore a snapshot from a file",
)
@flag("-dry-run", BOOL, "Report what a restore would leave out, revive or refuse; change nothing.")
@flag("-accept-loss", BOOL, "Import a Consul snapshot even if its losses could widen access.")
@flag("-allow-other-cluster", BOOL, "Replace this cluster's own data with another cluster's.")
@flag("-allow-other-datacenter", BOOL, "Restore a snapshot that another datacenter saved.")
@flag("-revive-tokens", BOOL, "Bring back the tokens that were deleted since the snapshot.")
def restore(
    agent: HTTPClient,
    args: tuple[str, ...],
    dry_run: bool,
    accept_loss: bool,
    allow_other_cluster: bool,
    allow_other_datacenter: bool,
    revive_tokens: bool,
) -> None:
    """Replaces the cluster state with a snapshot. Writes made since it was saved are lost.

    $ lictor snapshot restore backup.snap

    It refuses another cluster's snapshot if this cluster has data that users
    wrote. A rebuilt cluster has none. Tokens that this cluster has deleted since
    the snapshot stay deleted.

    For a snapshot of Consul's, it lists the records that cannot be imported
    whole. If that could widen access, it changes nothing and exits with 1.

    $ lictor snapshot restore -dry-run consul.snap
    $ lictor snapshot restore -accept-loss consul.snap
    """
    from lictor.registry.snapshots import losses

    path = _only(args)
    try:
        # Sent whole: the agent verifies it before changing any state.
        content = Path(path).read_bytes()
    except OSError as error:
        raise Failure(f"Error reading the snapshot: {open_error(error, path)}") from error
    consents = {
        losses.ACCEPT_LOSS: accept_loss,
        losses.OTHER_CLUSTER: allow_other_cluster,
        losses.OTHER_DATACENTER: allow_other_datacenter,
        losses.REVIVE_TOKENS: revive_tokens,
    }
    query = {name: "true" for name, is_given in consents.items() if is_given}
    report = losses.Report()
    with error_prefix("Error restoring snapshot"):
        # Also before an import, whose losses the operator must see first.
        if dry_run or (is_consul_archive(content) and _is_lictor(agent)):
            report = _upload(agent, DRY_RUN, content, query, label="Checking").decode(losses.Report)
            _echo_losses(report.losses)
            _echo_section("Behaves differently than in Consul:", report.differences)
        if report.refused:
            raise AgentError(report.mismatch or losses.refusal(report.findings))
        if dry_run:
            title = "A restore interrupts Consul's hosts, which `lictor migrate` avoids:"
            _echo_section(title, report.interruptions)
            if report.revived_tokens:
                _echo_tokens(
                    "The snapshot has tokens that do not exist now:", report.revived_tokens
                )
                echo(_fate_of_tokens(agent, revives=revive_tokens))
            if agent.settings.token or agent.settings.token_file:
                echo("Tokens that are newer than the snapshot stop working. Yours may be one.")
            echo("Dry run: the snapshot can be restored. Nothing was changed.")
            return
        former_tokens = _tokens(agent)
        answer = _upload(agent, "/v1/snapshot", content, query, label="Restoring")
    echo("Restored snapshot")
    if answer.left_out and not report.losses:
        echo(f"Left out of the snapshot: {answer.left_out}", err=True)
    tokens = _tokens(agent)
    if tokens is not None and former_tokens is not None:
        present = {token.accessor_id for token in former_tokens}
        _echo_tokens(
            "Warning: the restore made these tokens valid. Delete again those that were revoked:",
            [token for token in tokens if token.accessor_id not in present],
        )
    elif is_consul_archive(content):
        echo("Use Consul's tokens from now on: those in the snapshot are valid here.", err=True)
    else:
        echo(
            "Warning: the snapshot's tokens have replaced the cluster's.",
            "They could not be listed. Your own token no longer works unless it is among them.",
            "If you have none of them, see docs/guides/acl.md#resetting-the-bootstrap.",
            err=True,
        )


def _fate_of_tokens(agent: HTTPClient, *, revives: bool) -> str:
    """What a restore does with the snapshot's tokens that do not exist now, in a sentence."""
    from lictor.registry.model.format_hold import FormatStatus
    from lictor.registry.model.format_version import Since

    try:
        version = agent.get("/v1/lictor/operator/format").decode(FormatStatus).format
    except AgentError as error:
        return f"They may all become valid; the cluster's format decides, and is not known: {error}"
    if version < Since.KEPT_DELETIONS:
        return f"They all become valid, because the cluster has format {version}."
    kind = "management tokens" if revives else "tokens"
    return f"They become valid, except the {kind} that this cluster has deleted."


def _tokens(agent: HTTPClient) -> list[RevivedToken] | None:
    """The cluster's tokens, or ``None`` after an error, which must not fail a restore."""
    from lictor.registry.snapshots.losses import RevivedToken

    if not (agent.settings.token or agent.settings.token_file):
        return []
    try:
        return agent.get("/v1/acl/tokens").decode(list[RevivedToken])
    except AgentError as error:
        has_no_acls = isinstance(error, Refused) and error.status == 401
        return [] if has_no_acls else None


def _is_lictor(agent: HTTPClient) -> bool:
    """Whether the agent is known to be Lictor's, and not Consul's, which needs no import."""
    try:
        agent.get("/v1/lictor/version")
    except Unreachable:
        return False  # the upload reports it
    except Refused as error:
        return error.status != 404
    return True


def _upload(
    agent: HTTPClient, path: str, content: bytes, query: dict[str, str], *, label: str
) -> Response:
    with progress(label, len(content), in_bytes=True) as advance:
        body = Upload(content, advance)
        return agent.request("PUT", path, query, body=body, timeout=TRANSFER_TIMEOUT)


def _echo_tokens(title: str, tokens: Sequence[RevivedToken]) -> None:
    if tokens:
        echo(
            title,
            *(f"  {token.accessor_id}  {token.description!r}" for token in tokens),
            err=True,
        )


def _echo_losses(found: Sequence[Loss]) -> None:
    from lictor.registry.snapshots.losses import counted, listed

    _echo_section(f"Skipped unsupported data: {listed(counted(found))}", found)


def _echo_section(title: str, found: Sequence[Loss]) -> None:
    from lictor.registry.snapshots.losses import line

    if found:
        echo(title, *(f"  {line(each)}" for each in found), err=True)


@snapshot.command(
    "inspect", usage="[options] FILE", max_args=1, summary="Show a snapshot file's metadata"
)
@flag("-kvdetails", BOOL, "Also show the number and size of the keys, by prefix.")
@flag("-kvdepth", UINT, "With -kvdetails, the segments of a prefix; 0 is all.", default=2)
@flag("-kvfilter", TEXT, "Show the details of the keys with this prefix only.", default="")
@format_flag
def inspect(
    args: tuple[str, ...], kvdetails: bool, kvdepth: int, kvfilter: str, format: str
) -> None:
    """Verifies a snapshot file and prints its metadata.

    $ lictor snapshot inspect backup.snap
    $ lictor snapshot inspect -kvdetails -kvdepth=3 -kvfilter=vault/ backup.snap
    """
    as_json = wants_json(format)
    usage = None
    with _reading(_only(args)) as file:
        if kvdetails or kvfilter:
            from .contents import key_usage, load  # slow to import

            meta, state, _ = load(file)
            usage = key_usage(state, depth=kvdepth, prefix=kvfilter)
        else:
            meta = verify(file)
    total = sum(each.sum for each in usage or ())
    if as_json:
        keys = {} if usage is None else {"StatsKV": to_builtins(usage), "TotalSizeKV": total}
        echo_data(to_json({"Meta": _facts(meta), **keys}))
        return
    echo(*(f"{name:<13}{value}" for name, value in _facts(meta).items()), "")
    if usage is not None:
        rows = [[each.name, str(each.count), f"{each.sum}B"] for each in usage]
        last = ["Total", str(sum(each.count for each in usage)), f"{total}B"]
        echo_block(columns([["Key Name", "Count", "Size"], *rows, last]))


@snapshot.command(
    "decode", usage="FILE", max_args=1, summary="Print a snapshot file's records as JSON"
)
def decode(args: tuple[str, ...]) -> None:
    """Prints each record of a snapshot file as one line of JSON, with its Type and Data.

    The output contains secrets, such as ACL tokens. A snapshot of Consul's is
    shown as it would be restored.

    $ lictor snapshot decode backup.snap | jq 'select(.Type == "KVS") | .Data.Key'
    """
    from lictor.registry.snapshots.losses import report_of

    from .contents import json_lines, load

    with _reading(_only(args)) as file:
        meta, state, losses = load(file)
    for line in json_lines(_facts(meta), state):
        echo_data(line)
    _echo_losses(report_of(losses, accept_loss=True).losses)


@contextmanager
def _reading(path: str) -> Iterator[BinaryIO]:
    try:
        with Path(path).open("rb") as file:
            yield file
    except OSError as error:
        raise Failure(f"Error reading the snapshot: {open_error(error, path)}") from error
    except Damaged as error:
        raise Failure(f"Error: {path} is not an intact snapshot: {error}") from error


def _facts(meta: Meta) -> dict[str, str | int]:
    return {
        "ID": meta.id,
        "Size": meta.size,
        "Index": meta.index,
        "Term": meta.term,
        "Version": meta.version,
        **({"Datacenter": meta.datacenter} if meta.datacenter else {}),
        **({"ClusterID": meta.cluster_id} if meta.cluster_id else {}),
    }
