"""``lictor kv``."""

from __future__ import annotations

import binascii
from base64 import b64decode, b64encode
from typing import Final

import msgspec

from lictor import phrases
from lictor.cli.api.keys import Entry
from lictor.cli.api.settings import Http
from lictor.cli.console.flags import BOOL, TEXT, UINT, flag
from lictor.cli.console.formats import format_flag, read_data, read_text, wants_json
from lictor.cli.console.progress import progress
from lictor.client.core.response import decode
from lictor.client.errors import AgentError, Refused
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import as_text, echo, echo_data, is_terminal
from lictor.runtime.escaping import escape

from .base import Group
from .history.keys import KV_COMMANDS

EXPORT_BATCH: Final = 16
"""Keys that are printed at a time, so that the whole output is never in memory."""

kv = Group(
    "kv",
    help="""
    Reads and writes the key-value store: small values under path-like keys,
    replicated on all servers.

    Write a key, read it back, and delete it:

        $ lictor kv put redis/maxconns 5
        $ lictor kv get redis/maxconns
        $ lictor kv delete redis/maxconns

    List the keys under a prefix:

        $ lictor kv get -keys redis/
    """,
)


for _command in KV_COMMANDS:
    kv.add_command(_command)


class Exported(msgspec.Struct, frozen=True):
    """One key as ``kv export`` writes it. ``value`` is base64."""

    key: str
    flags: int = 0
    value: str = ""


@kv.command(
    "get",
    usage="[options] [KEY_OR_PREFIX]",
    max_args=1,
    http=Http.SERVER,
    summary="Read a key or a prefix",
)
@flag("-base64", BOOL, "Print values in base64.")
@flag("-detailed", BOOL, "Also print indexes, flags and the lock's session.")
@flag("-keys", BOOL, "Print only key names, up to the next -separator unless with -recurse.")
@flag("-recurse", BOOL, "Print every key that starts with the prefix.")
@flag("-separator", TEXT, 'The separator for -keys; "" lists full key names.', default="/")
@format_flag
def get(
    agent: HTTPClient,
    args: tuple[str, ...],
    base64: bool,
    detailed: bool,
    keys: bool,
    recurse: bool,
    separator: str,
    format: str,
) -> None:
    """Prints the value of a key. A missing key is an error.

    $ lictor kv get redis/maxconns

    With -recurse, prints every key under a prefix as key:value; with -keys, only
    the names:

        $ lictor kv get -recurse redis/
        $ lictor kv get -keys redis/

    With -format=json, prints the API's response.
    """
    as_json = wants_json(format)
    key = args[0].removeprefix("/") if args else ""
    if not key and not (keys or recurse):
        raise Failure("Error: KEY is required")
    all_names = keys and recurse
    keys = keys and not (all_names and detailed)
    if keys:
        body = _read(agent, key, {"keys": "", "separator": "" if all_names else separator})
    else:
        body = _read(agent, key, {"recurse": ""} if recurse else {})
        if body is None and not recurse:
            raise Failure(f"{phrases.NO_KEY} {key}")
    body = body or b"[]"
    if as_json:
        echo_data(to_json(decode(body, object)))
    elif keys:
        for name in decode(body, list[str]):
            echo(name)
    elif all_names:
        if blocks := [b"\n".join(_metadata(each)) for each in decode(body, list[Entry])]:
            echo_data(b"\n\n".join(blocks))
    else:
        entries = decode(body, list[Entry])
        _show(entries, base64=base64, detailed=detailed, recurse=recurse)


def _show(entries: list[Entry], *, base64: bool, detailed: bool, recurse: bool) -> None:
    if detailed:
        blocks = [_details(entry, base64=base64) for entry in entries]
        if blocks:
            echo_data(b"\n\n".join(blocks))
        return
    for entry in entries:
        if recurse:
            echo_data(escape(entry.key).encode() + b":" + _row_value(entry, base64=base64))
        else:
            echo_data(_value(entry, base64=base64))


def _value(entry: Entry, *, base64: bool) -> bytes:
    """The value as it is printed."""
    return b64encode(entry.value or b"") if base64 else entry.value or b""


def _row_value(entry: Entry, *, base64: bool) -> bytes:
    """A value within a row: escaped to one line on a terminal, raw bytes in a pipe."""
    value = _value(entry, base64=base64)
    return escape(as_text(value)).encode() if is_terminal() else value


def _read(agent: HTTPClient, key: str, query: dict[str, str]) -> bytes | None:
    """The response body; None for a 404."""
    try:
        return agent.get(f"/v1/kv/{key}", query).body
    except Refused as refused:
        if refused.status == 404:
            return None
        raise Failure(f"{phrases.AGENT_QUERY_FAILED}: {refused}") from refused
    except AgentError as error:
        raise Failure(f"{phrases.AGENT_QUERY_FAILED}: {error}") from error


def _metadata(entry: Entry) -> list[bytes]:
    rows = [
        ("CreateIndex", str(entry.create_index)),
        ("Flags", str(entry.flags)),
        ("Key", entry.key),
        ("LockIndex", str(entry.lock_index)),
        ("ModifyIndex", str(entry.modify_index)),
        ("Session", entry.session or "-"),
    ]
    return [f"{name:<17}{escape(text)}".encode() for name, text in rows]


def _details(entry: Entry, *, base64: bool) -> bytes:
    value = f"{'Value':<17}".encode() + _row_value(entry, base64=base64)
    return b"\n".join([*_metadata(entry), value if entry.value else value.rstrip()])


@kv.command(
    "put", usage="[options] KEY [DATA]", max_args=2, http=Http.SERVER, summary="Write a key"
)
@flag("-acquire", BOOL, "Acquire the key's lock for -session while writing.")
@flag("-base64", BOOL, "Decode DATA from base64 before writing.")
@flag("-cas", BOOL, "Write only if the key is still at -modify-index.")
@flag("-flags", UINT, "An integer stored with the value, for the application's use.", default=0)
@flag("-modify-index", UINT, "The ModifyIndex that -cas expects; 0 for a new key.")
@flag("-release", BOOL, "Release the lock of -session on the key while writing.")
@flag("-session", TEXT, "The session ID for -acquire or -release.", default="")
def put(
    agent: HTTPClient,
    args: tuple[str, ...],
    acquire: bool,
    base64: bool,
    cas: bool,
    flags: int,
    modify_index: int | None,
    release: bool,
    session: str,
) -> None:
    """Writes DATA to a key.

    DATA may be text, @path for a file, or - for stdin; without it the value is
    empty.

        $ lictor kv put redis/maxconns 5
        $ lictor kv put app/license @license.lic

    Write only if the key is unchanged since it was read, or only if it is new:

        $ lictor kv put -cas -modify-index=844 redis/maxconns 6
        $ lictor kv put -cas -modify-index=0 redis/maxconns 5
    """
    if not args:
        raise Failure("Error: KEY is required")
    key = args[0]
    data = read_data(args[1]) if len(args) > 1 else b""
    if base64:
        data = _decoded(data, failing="Error in DATA")
    if cas and modify_index is None:
        raise Failure("Error: -cas needs the key's current index in -modify-index")
    if (acquire or release) and not session:
        raise Failure("Error: -acquire and -release need the lock holder's -session")
    if key.startswith("/"):
        raise Failure(f'Error: the key "{key}" starts with a slash; leave that out')
    query = {
        "flags": str(flags) if flags else None,
        "cas": str(modify_index) if cas else None,
        "acquire": session if acquire else None,
        "release": session if release else None,
    }
    with error_prefix(f"Error writing the key {key}"):
        done = agent.put(f"/v1/kv/{key}", query, body=data).decode(bool)
    refusal, success = (
        f"{phrases.CAS_FAILED}: {key} is not at -modify-index, and was not written",
        f"Data written to: {key}",
    )
    if acquire:
        refusal, success = (
            f"The lock on {key} was not acquired: another session holds it, or did until just now",
            f"Lock acquired on: {key}",
        )
    elif release:
        refusal, success = (
            f"The lock on {key} was not released: that session does not hold it",
            f"Lock released on: {key}",
        )
    if not done:
        raise Failure(f"Error! {refusal}")
    echo(f"Success! {success}")


def _decoded(data: bytes, *, failing: str) -> bytes:
    """Decode base64, which may be wrapped in lines."""
    try:
        return b64decode(data.translate(None, b"\r\n"), validate=True)
    except binascii.Error as error:
        alphabet = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
        wrong = (at for at, byte in enumerate(data) if byte not in alphabet + b"\r\n")
        position = next(wrong, len(data))
        raise Failure(f"{failing}: not valid base64 at offset {position}") from error


@kv.command(
    "delete",
    usage="[options] KEY_OR_PREFIX",
    max_args=1,
    http=Http.SERVER,
    summary="Delete a key or a prefix",
)
@flag("-cas", BOOL, "Delete only if the key is still at -modify-index.")
@flag("-modify-index", UINT, "The ModifyIndex that -cas expects.")
@flag("-recurse", BOOL, "Delete every key that starts with the prefix.")
def delete(
    agent: HTTPClient, args: tuple[str, ...], cas: bool, modify_index: int | None, recurse: bool
) -> None:
    """Deletes a key. Deleting a missing key is not an error.

    $ lictor kv delete redis/maxconns

    Delete everything under a prefix:

        $ lictor kv delete -recurse redis/
    """
    key = args[0].removeprefix("/") if args else ""
    if not key and not recurse:
        raise Failure("Error: KEY is required")
    if cas and not modify_index:
        raise Failure("Error: -cas needs the key's current index in -modify-index")
    if cas and recurse:
        raise Failure("Error: -cas checks a single key, so it excludes -recurse")
    if modify_index is not None and not cas:
        raise Failure("Error: -modify-index has no effect unless you add -cas")
    query = {"recurse": "" if recurse else None, "cas": str(modify_index) if cas else None}
    with error_prefix(
        f"Error deleting the keys below {key}" if recurse else f"Error deleting key {key}"
    ):
        done = agent.delete(f"/v1/kv/{key}", query).decode(bool)
    if not done:
        raise Failure(
            f"Error! {phrases.CAS_FAILED}: {key} is not at -modify-index, and was not deleted"
        )
    echo(f"Success! Deleted {'keys with prefix' if recurse else 'key'}: {key}")


@kv.command(
    "export",
    usage="[options] [PREFIX]",
    max_args=1,
    http=Http.SERVER,
    summary="Export keys as JSON",
)
@format_flag
def export(agent: HTTPClient, args: tuple[str, ...], format: str) -> None:
    """Prints every key under a prefix as JSON for "lictor kv import".

    $ lictor kv export vault/ > vault.json
    """
    wants_json(format)  # JSON in either format
    key = args[0].removeprefix("/") if args else ""
    entries = decode(_read(agent, key, {"recurse": ""}) or b"[]", list[Entry])
    if not entries:
        echo_data("[]")
        return
    echo_data("[")
    for start in range(0, len(entries), EXPORT_BATCH):
        end = start + EXPORT_BATCH
        exported = [
            {"key": entry.key, "flags": entry.flags, "value": _value(entry, base64=True).decode()}
            for entry in entries[start:end]
        ]
        lines = to_json(exported, indent="\t").removeprefix("[\n").removesuffix("\n]")
        echo_data(f"{lines}," if end < len(entries) else lines)
    echo_data("]")


@kv.command(
    "import",
    usage="[options] [DATA]",
    max_args=1,
    http=Http.SERVER,
    summary="Import keys from JSON",
)
@flag("-prefix", TEXT, "Write the keys below this folder.", default="")
def import_(agent: HTTPClient, args: tuple[str, ...], prefix: str) -> None:
    """Writes the keys that "lictor kv export" printed.

    DATA may be the JSON itself, @path for a file, or - for stdin.

        $ lictor kv import @vault.json
        $ lictor kv export app/ | lictor kv import -prefix=copy/ -
    """
    if not args:
        raise Failure("Error: DATA is required: the JSON, @FILE, or - for stdin")
    entries = _importable(read_text(args[0]))
    with progress("Importing", len(entries)) as advance:
        for entry, value in entries:
            key = f"{prefix.rstrip('/')}/{entry.key.lstrip('/')}" if prefix else entry.key
            with error_prefix(f"Error writing the key {key}"):
                query = {"flags": str(entry.flags) if entry.flags else None}
                agent.put(f"/v1/kv/{key.removeprefix('/')}", query, body=value)
            echo(f"Imported: {key}")
            advance(1)


def _importable(text: str) -> list[tuple[Exported, bytes]]:
    """The entries of an export or of ``GET /v1/kv``, with their values. Checks all of them."""
    # Imported lazily, to keep `lictor kv get` fast.
    from lictor.cli.console.documents import as_struct, parse_json

    others = ("LockIndex", "CreateIndex", "ModifyIndex", "Session")
    try:
        listed = msgspec.convert(parse_json(text), list[object])
    except ValueError as error:
        raise Failure(f"Error in the keys to import: {error}") from error
    if not listed:
        raise Failure("Error! The data has no keys to import")
    found: list[tuple[Exported, bytes]] = []
    for number, each in enumerate(listed, start=1):
        try:
            entry = as_struct(each, Exported, ignoring=others)
        except ValueError as error:
            raise Failure(f"Error in the keys to import: entry {number}: {error}") from error
        failing = f"Error in the value of {entry.key}"
        found.append((entry, _decoded(entry.value.encode(errors="replace"), failing=failing)))
    return found
