"""``lictor plan`` and ``lictor apply``: keys, config entries, policies and roles from a folder."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from lictor.cli.api.apply.changes import Change
from lictor.cli.api.apply.difference import Difference
from lictor.cli.api.apply.folder import Folder
from lictor.cli.api.apply.layout import Layout
from lictor.cli.api.apply.masking import mask_for
from lictor.cli.api.apply.ownership import Mode
from lictor.cli.api.apply.writer import Stale, Writer
from lictor.cli.api.entry_review import CONSENT_FLAG, allow_dead_ends_flag
from lictor.cli.api.remarks import enforce
from lictor.cli.api.settings import Http
from lictor.cli.api.write_warnings import labelled
from lictor.cli.console.diff import diff_lines, echo_diff
from lictor.cli.console.flags import BOOL, TEXT, flag
from lictor.cli.console.formats import format_flag, read_text, wants_json
from lictor.client.http.blocking import HTTPClient
from lictor.connect.intentions.plan_text import plan_lines
from lictor.plurals import counted
from lictor.process.errors import Failure
from lictor.process.json_output import to_json
from lictor.process.output_file import require_replaceable
from lictor.process.terminal import echo, echo_data, echo_styled
from lictor.registry.model.apply import ACL_KINDS, KV
from lictor.remarks import Remark
from lictor.runtime.os_text import open_error
from lictor.runtime.text import encoding_of

from .base import command

EXIT_DRIFT: Final = 2


class SavedPlan(msgspec.Struct, frozen=True, rename="pascal", omit_defaults=True):
    """The file of ``plan -out``."""

    name: str
    prune: bool
    changes: dict[str, str]
    """The fingerprint of each change."""
    prune_all: bool = False
    take_over: bool = False
    flags: Layout | None = None
    """``None`` in the plan of an earlier release."""


def _is_saved_plan(start: bytes) -> bool:
    return start.startswith(b"{") and b'"Prune"' in start and b'"Changes"' in start


def _common_flags(function: Callable[..., Any]) -> Callable[..., Any]:
    for name, kind, text in (
        ("-prune", BOOL, "Delete what an earlier apply created and DIR no longer has."),
        ("-prune-all", BOOL, "As -prune, even all of the inventory, or what may be another's."),
        ("-take-over", BOOL, "Take what DIR has out of the inventories of other folders."),
        ("-name", TEXT, "The name of the inventory; that of DIR by default."),
        ("-prefix", TEXT, "Put every key below this prefix."),
        ("-keys-only", BOOL, "Every file in DIR is a key, not only those in DIR/kv."),
        ("-expand", BOOL, "Make a key of each value in JSON, YAML and properties files."),
        ("-strip-extensions", BOOL, "Leave the extensions of files out of the keys."),
        ("-trim", BOOL, "Remove white space around the content of each file that is one key."),
    ):
        function = flag(name, kind, text, default=... if kind is BOOL else "")(function)
    return function


def _options(flags: dict[str, Any]) -> tuple[Mode, Layout]:
    given = {name: value for name, value in flags.items() if value not in (..., "", None)}
    prune, prune_all, take_over = (given.pop(name, False) for name in Mode._fields)
    return Mode(prune or prune_all, prune_all, take_over), Layout(**given)


@command("plan", usage="[options] DIR, or FILE", max_args=1, http=Http.SERVER)
@_common_flags
@flag("-out", TEXT, "Save the plan in this file, for apply -plan.", default="")
@flag("-hide-values", BOOL, "Print no diffs of keys and config entries.")
@format_flag
def plan(
    agent: HTTPClient, args: tuple[str, ...], out: str, hide_values: bool, format: str, **flags: Any
) -> int:
    """Prints how the cluster differs from DIR, and which recorded traffic that would break.

    Each file below DIR/kv is a key. Every other .hcl or .json file holds config
    entries, intentions among them, or ACL policies and roles, whose Kind is
    acl-policy or acl-role. DIR/.lictorignore excludes files, and
    DIR/.lictor.hcl can hold the name and the flags about keys. The servers
    check every change, but nothing is written to the cluster. A single FILE, or -
    for stdin, holds no keys.

    Exits 0 if there is no difference, 2 if there is, and 1 on an error, also
    one that apply would meet. A dead end is printed, and is no error.

    $ lictor plan -prune -out=plan.json production
    """
    as_json = wants_json(format)
    mode, layout = _options(flags)
    if out:
        require_replaceable(out, "saved plan", _is_saved_plan)
    found, saved = _compare(agent, args, mode, layout, plan_file=out, with_all_flows=True)
    found.require_valid(with_permissions=not found.is_read_only)
    if found.is_read_only and found.changes:
        _warn("this token may write nothing of the plan, so apply needs another")
    calls = plan_lines(found.traffic) if found.traffic else []
    in_output = (*calls, *(end.summary for end in found.dead_ends))
    _enforce([it for it in found.remarks if not it.text.endswith(in_output)], has_consent=True)
    if out:
        try:
            Path(out).write_bytes(msgspec.json.encode(saved))
        except OSError as error:
            raise Failure(f"Error saving the plan: {open_error(error, out)}") from error
    diffs = {change.id: _diff(change, hide_values=hide_values) for change in found.changes}
    if as_json:
        result = {
            "Changes": [
                {"ID": c.id, "Action": c.action, "Diff": diffs[c.id]} for c in found.changes
            ],
            "NotPruned": found.decision.not_pruned,
            "LeftToOthers": found.decision.left,
            "MayBeOthers": found.decision.doubted,
            "Inventory": found.stored.name,
            "Traffic": msgspec.to_builtins(found.traffic),
            "DeadEnds": msgspec.to_builtins(found.dead_ends),
        }
        echo_data(to_json(result))
    else:
        _print(found, diffs, calls)
    return EXIT_DRIFT if found.changes else 0


@command("apply", usage="[options] DIR, or FILE", max_args=1, http=Http.SERVER)
@_common_flags
@flag("-plan", TEXT, "Apply this saved plan, with the flags that it was made with.", default="")
@allow_dead_ends_flag
def apply(
    agent: HTTPClient, args: tuple[str, ...], plan: str, allow_dead_ends: bool, **flags: Any
) -> None:
    """Writes the keys, entries, policies and roles of DIR that differ from the cluster's.

    It writes nothing if a change would fail, or with -plan if DIR or the cluster
    has changed since the plan was saved. After an interruption, run it again.

    $ lictor apply -plan=plan.json production

    A single FILE of config entries, or - for stdin, has no inventory. Its entries
    are written, and nothing is pruned or taken over.
    """
    mode, layout = _options(flags)
    saved = _saved_plan(plan, mode, layout) if plan else None
    if saved is not None:
        mode = Mode(saved.prune, saved.prune_all, saved.take_over)
        layout = saved.flags or Layout(name=saved.name)
    name = saved.name if saved else ""
    found, now = _compare(agent, args, mode, layout, plan_file=plan, name=name)
    if saved is not None and saved.changes != now.changes:
        raise Stale(min(saved.changes.items() ^ now.changes.items())[0])
    if found.is_read_only and not found.changes:
        _warn("this token may not record the folder's items in its inventory")
    elif found.must_save:
        found.require_valid(with_permissions=True)
        _enforce(found.remarks, has_consent=allow_dead_ends)
        for change in found.acl_changes:
            _print_change(change, _diff(change))
        Writer(agent, found, echo).write()
    _print_left(found)
    echo(f"Applied {counted(len(found.changes), 'change')}." if found.changes else "No changes.")


def _compare(
    agent: HTTPClient,
    args: tuple[str, ...],
    mode: Mode,
    flags: Layout,
    *,
    plan_file: str,
    name: str = "",
    with_all_flows: bool = False,
) -> tuple[Difference, SavedPlan]:
    if len(args) != 1:
        raise Failure("Error: expected one argument, the folder DIR or a FILE of entries")
    folder = Folder(Path(args[0]), flags, [plan_file] if plan_file else [], _warn)
    if folder.is_file and (any(mode) or flags != Layout()):
        raise Failure(
            f"Error: {args[0]} is no folder, so it has no inventory to prune, and no keys"
        )
    name = folder.layout.name or name or folder.path.resolve().name
    found = Difference(agent, folder, name, mode, _warn, with_all_flows=with_all_flows)
    for change in found.changes:
        if change.new and change.new.kind == KV and (cause := _windows_mark(change.new.content)):
            _warn(f"{change.id} has {cause}, which will be part of its value")
    changes = {change.id: change.fingerprint for change in found.changes}
    return found, SavedPlan(name, mode.prune, changes, mode.prune_all, mode.take_over, flags)


def _windows_mark(value: bytes) -> str:
    encoding = encoding_of(value)
    if encoding == "utf-8-sig":
        return "a byte order mark"
    if encoding in {"utf-16", "utf-32"}:  # without a mark, the codec's name has the byte order
        return f"a byte order mark and is {encoding.upper()}"
    return "Windows line ends (CRLF)" if b"\r\n" in value and b"\0" not in value else ""


def _warn(text: str) -> None:
    echo(f"Warning: {text}", err=True)


def _saved_plan(path: str, mode: Mode, flags: Layout) -> SavedPlan:
    text = read_text(f"@{path}", failing="Error reading the plan")
    try:
        saved = msgspec.json.decode(text, type=SavedPlan)
    except (ValueError, RecursionError) as error:
        raise Failure(f"Error: {path} is not a plan: {error}") from error
    planned = Layout(name=saved.name).overridden_by(saved.flags or Layout())
    is_wider = any(given > getattr(saved, name) for name, given in mode._asdict().items())
    if is_wider or planned.overridden_by(flags) != planned:
        raise Failure("Error: -prune, -name or another flag differs from that of the saved plan")
    return saved


def _enforce(remarks: Sequence[Remark], *, has_consent: bool) -> None:
    """Show ``remarks``, each with the entry that it is about."""
    named = [
        msgspec.structs.replace(it, text=labelled(it.item, it.text)) if it.item else it
        for it in remarks
    ]
    enforce(named, consent_flag=CONSENT_FLAG, has_consent=has_consent)


def _print(found: Difference, diffs: dict[str, list[str]], calls: Sequence[str]) -> None:
    for change in found.changes:
        _print_change(change, diffs[change.id])
    if calls:
        echo(*calls)
    for end in found.dead_ends:
        echo_styled(f"Dead end: {end.summary}", bold=True)
    if any(remark.level == "objection" for remark in found.remarks):
        echo(f"apply refuses this plan, unless you add {CONSENT_FLAG}.")
    for id_ in found.decision.not_pruned:
        echo(f"Not in the folder; -prune would delete it: {id_}")
    _print_left(found)
    for other in found.released:
        echo(f'Takes items over from the inventory "{other.name}"')
    echo(f"Plan: {_summary(found.changes)}." if found.changes else "No changes.")


def _print_change(change: Change, diff: list[str]) -> None:
    echo_styled(f"{change.action} {change.id}", bold=True)
    echo_diff(diff)
    echo("")


def _print_left(found: Difference) -> None:
    for id_ in found.decision.left:
        echo(f"Not pruned, because {found.claims[id_][0]} manages it: {id_}")
    for id_ in found.decision.doubted:
        echo(f"Not pruned, because it may be another folder's; -prune-all would delete it: {id_}")


def _diff(change: Change, *, hide_values: bool = False) -> list[str]:
    old, new = (item.content if item else None for item in (change.old, change.new))
    if change.item.kind in ACL_KINDS:  # a mask would hide a rule about "secrets"
        return diff_lines(old, new, whole=True)
    return [] if hide_values else diff_lines(old, new, mask=mask_for(change))


def _summary(changes: Sequence[Change]) -> str:
    counts = Counter(change.action for change in changes)
    return ", ".join(f"{counts[action]} to {action}" for action in ("create", "update", "delete"))
