"""Surveys the host, and prints and applies the plan. Functions raise Failure."""

from __future__ import annotations

import fcntl
import os
import socket
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from lictor.client.errors import ClientError
from lictor.connect.firewall.kernel import FirewallError
from lictor.process.errors import Failure
from lictor.process.terminal import echo
from lictor.registry.config import AgentConfig, InvalidConfig
from lictor.registry.config.templates import InvalidAddress
from lictor.run.firewall import lasting_tables

from . import bootstrap, changes, enrollment, layout, system
from .backup import check_successor, read_backup
from .facts import Facts, Request
from .plan import notes, plan_install, plan_uninstall, resolver_obstacle
from .preview import port_problems, preview
from .readiness import await_member, unready, verdict
from .rules import Source, choose_source, first_server
from .survey import installed_files, survey


def install(
    request: Request, enroll_file: str, restore: str, *, dry_run: bool, timeout: float
) -> None:
    """Make this host a running member. All checks come before the first change."""
    with exclusive_run():
        facts = survey(request.folder)
        if file := enroll_file or _configured_invitation(request, facts):
            request = replace(request, invitation=enrollment.find_invitation(file, facts))
        request = _with_backup(request, restore) if restore else request
        source = choose_source(request, facts)
        if request.backup and source is Source.NEW_CLUSTER and facts.unfinished is None:
            check_successor(request.backup, first_server(request, facts))
        config, warnings = preview(request, facts, source)
        planned = plan_install(request, facts, source, config)
        is_own = source is Source.EXISTING or facts.unfinished is not None
        if not (is_own and facts.unit(layout.AGENT_UNIT).has_process):
            _require_ports(config)
        if source is Source.INVITATION:
            echo(f"Enroll, and keep the credentials in {facts.data_dir}")
            if not dry_run:
                _enroll(request, facts, config)
                facts = survey(request.folder)  # the servers have told the name and the role
                config, warnings = preview(request, facts, Source.EXISTING)
                planned = plan_install(request, facts, Source.EXISTING, config)
        elif request.invitation:
            echo(f"This host has the data of {config.node_name}, so the invitation is not used.")
        carry_out(planned, dry_run=dry_run, timeout=timeout)
        if source is Source.EXISTING:
            echo(*(f"Warning: {each}" for each in warnings), err=True)
        echo(*notes(facts, config, planned))
        if not dry_run:
            if source is Source.INVITATION and enroll_file not in {"", "-"}:
                echo(f"Delete {enroll_file}: this host no longer needs it.")
            _conclude(request, facts, source, config, timeout)


def uninstall(*, dry_run: bool) -> None:
    """Stop and remove the units."""
    with exclusive_run():
        planned = removal()
        carry_out(planned, dry_run=dry_run, timeout=0.0)
    if planned and not dry_run:
        if not any((drop_ins := layout.DROP_IN.parent).glob("*")):
            system.remove(drop_ins)
        echo(
            "The data, the configuration, the tokens and their users are kept.",
            f"`lictor install` starts this member again. {_retirement()}",
        )


def _retirement() -> str:
    """How to retire this host. Only a host with credentials from its cluster can be removed."""
    try:
        is_managed = survey(None).credentials is not None
    except Failure, InvalidConfig, OSError:  # a broken configuration must not fail the removal
        return "To retire it, see docs/guides/install.md#uninstall."
    command = "lictor host remove" if is_managed else "lictor force-leave"
    return f"To retire it, run `{command}` on another host."


def removal() -> list[changes.Change]:
    """The changes that remove the units of this host, and the rules that close ports."""
    planned = plan_uninstall(installed_files(), [name for _, name in socket.if_nameindex()])
    return [*planned, *map(_opening, lasting_tables.existing())]


def _opening(table: str) -> changes.Change:
    def remove(_timeout: float) -> None:
        try:
            lasting_tables.remove(table)
        except FirewallError as error:
            raise Failure(f"Error: cannot remove the firewall table {table}: {error}") from error

    return changes.Call(f"Remove the firewall table {table}", remove)


@contextmanager
def exclusive_run() -> Iterator[None]:
    """Exclude other runs, fix the umask, and turn errors into Failure."""
    descriptor, umask = os.open(layout.UNITS, os.O_RDONLY | os.O_DIRECTORY), os.umask(0o022)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Failure("Error: another `lictor install` runs on this host") from None
        yield
    except (InvalidConfig, InvalidAddress, ClientError) as error:
        raise Failure(f"Error: {error}") from error
    except OSError as error:
        reason = f"{error.filename}: {error.strerror}" if error.filename else str(error)
        raise Failure(f"Error: {reason}") from error
    finally:
        os.umask(umask)
        os.close(descriptor)


def _with_backup(request: Request, file: str) -> Request:
    backup = read_backup(Path(file))
    settings = {"datacenter": backup.datacenter, **request.settings}
    return replace(request, backup=backup, settings=settings)


def _configured_invitation(request: Request, facts: Facts) -> str:
    file: str = facts.given.get("enroll_file", "")
    is_needed = facts.credentials is None and not request.new_cluster
    return file if is_needed and os.access(file, os.F_OK) else ""


def _require_ports(config: AgentConfig) -> None:
    if problems := port_problems(config, as_server=config.server):
        raise Failure(
            "Error: the agent cannot listen on these addresses:",
            *problems,
            f"Stop the program that `ss -lntup` names, or set others in a file in {layout.CONFIG}.",
        )


def _enroll(request: Request, facts: Facts, config: AgentConfig) -> None:
    """A host that cannot be a server says so, and a server's invitation then stays unused."""
    assert request.invitation is not None
    problems = port_problems(config, as_server=True)
    role = {"server": False} if problems else {}
    try:
        enrollment.enroll(request.invitation, {**request.settings, **role}, facts)
    except InvalidConfig as error:
        reason = ["This host cannot be a server:", *problems] if problems else []
        raise Failure(f"Error: {error}", *reason) from error


def apply_all(planned: Sequence[changes.Change], *, dry_run: bool, timeout: float) -> None:
    """Print each change, and make it."""
    for change in planned:
        echo(changes.describe(change))
        if not dry_run:
            _apply(change, timeout)


def carry_out(planned: Sequence[changes.Change], *, dry_run: bool, timeout: float) -> None:
    """The same for a whole plan."""
    apply_all(planned, dry_run=dry_run, timeout=timeout)
    if not planned:
        echo("Nothing to change.")
    elif dry_run:
        echo("This was a dry run: nothing was changed.")


def _apply(change: changes.Change, timeout: float) -> None:
    match change:
        case changes.Run(words):
            system.run(*words)
        case changes.MakeDirectory(path, mode, owner, group):
            system.make_directory(path, mode, owner, group)
        case changes.Write(path, content, mode, group):
            system.write(path, content, mode, group)
        case changes.Remove(path):
            system.remove(path)
        case changes.MoveData(source, target):
            system.move_tree(source, target)
        case changes.Start(unit):
            system.start(unit)
        case changes.CreateSecrets(server, _, backup):
            bootstrap.create_secrets(server, backup)
        case changes.Bootstrap(data_dir):
            bootstrap.bootstrap(data_dir, timeout)
        case changes.Call(_, action):
            action(timeout)


def _conclude(
    request: Request, facts: Facts, source: Source, config: AgentConfig, timeout: float
) -> None:
    agent = f"The {'server' if config.server else 'client'} {config.node_name}"
    has_cluster = source is Source.NEW_CLUSTER or facts.credentials is not None
    if not has_cluster or (source is Source.INVITATION and config.bootstrap_expect):
        echo(f"{agent} runs.")  # a leader may need servers that are installed after this one
        if reason := unready(config):
            echo(f"It is not ready yet: {reason}")
        if facts.is_from_init and not (facts.has_data or facts.folder_data):
            echo("Once all agents run: `lictor init -finish`, and `lictor operator format hold`.")
        return
    resolves = not resolver_obstacle(facts, config)
    await_member(config, resolves=resolves, timeout=timeout, is_new=source is Source.INVITATION)
    echo(f"{agent} {verdict(config, resolves=resolves)}")
    if source is Source.NEW_CLUSTER:
        echo(
            "",
            f"Root's commands here use {layout.MANAGEMENT_TOKEN}. Keep a copy in a safe place.",
            "To add a server, or without -server a client:",
            "  lictor host invite -server | ssh HOST lictor install -enroll-file=-",
        )
        if layout.RESTORED.exists():
            echo(
                "",
                "The snapshot's tokens are valid, also those that were deleted after it was saved.",
                "Hosts that knew a server at this address return by themselves. Give any other",
                f'retry_join = ["{config.advertise_lan}"] in {layout.CONFIG}, and restart it.',
                *_secondary_advice(request, config),
                "`lictor doctor` names the hosts that are not back.",
                "Wipe a lost server if it returns: its old data is that of a second cluster.",
                "If its disk may be in other hands, rotate all secrets: docs/guides/rotation.md.",
            )


def _secondary_advice(request: Request, config: AgentConfig) -> list[str]:
    """A run that finishes an interrupted one may lack the snapshot, and so the names."""
    names = request.backup.secondaries if request.backup else ("any other datacenter",)
    setting = f'retry_join_wan = ["{config.advertise_wan}"]'
    return [f"On a server of {name}, the setting is {setting}." for name in names]
