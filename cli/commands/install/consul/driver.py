"""Takes a host's next step away from Consul, or back to it. Functions raise Failure."""

from __future__ import annotations

import dataclasses
from contextlib import chdir
from functools import partial

import msgspec
from msgspec.structs import replace

from lictor.cli.commands.install import changes, system
from lictor.cli.commands.install.driver import apply_all, carry_out, exclusive_run, removal
from lictor.cli.commands.install.facts import Facts, Request
from lictor.cli.commands.install.layout import AGENT_UNIT, CONFIG, DATA, UNITS
from lictor.cli.commands.install.plan import notes, plan_install
from lictor.cli.commands.install.preview import preview
from lictor.cli.commands.install.readiness import await_member, verdict
from lictor.cli.commands.install.rules import Source, choose_source
from lictor.cli.commands.install.survey import survey
from lictor.client.errors import ClientError
from lictor.daemon.preflight import check_consul_directory
from lictor.process.errors import Failure
from lictor.process.terminal import echo
from lictor.raft.errors import StorageError
from lictor.registry.config import AgentConfig, InvalidConfig
from lictor.registry.snapshots.archive import Damaged

from . import cluster, move
from .dropped import dropped_writes
from .inspection import consul_pid, inspect_consul, manual_swap, running_agent
from .live import new_split, next_steps, plan_merge, plan_split, plan_unsplit
from .record import (
    CLIENT_DROP_IN,
    RECORD,
    SAVED_UNITS,
    UNIT,
    UNTIL_FINISH,
    Replaced,
    paths_of_manual_swap,
    read_record,
    read_split,
)

_NO_NEWS = ("skipping ", "bootstrap_expect ")
"""Consul skips those files too, and the move sets that number."""
_COPIED_UNITS = (UNITS / AGENT_UNIT, UNITS / "lictor-shutdown.service")


def replace_consul(*, live: bool, accept_loss: bool, dry_run: bool, timeout: float) -> None:
    """Replace this host's Consul agent, or go on with that. All checks precede the first change."""
    with exclusive_run():
        if (consul := read_record()) is None and (paths := paths_of_manual_swap()):
            consul = manual_swap(paths)
        if consul is None:
            consul = _prepare(live=live, accept_loss=accept_loss, dry_run=dry_run, timeout=timeout)
        elif live and not consul.is_live:
            raise Failure("Error: this host has moved in place; leave out -live")
        elif live and not consul.is_finished and _has_swapped() and cluster.phase() == "finished":
            kept = {name: text for name, text in consul.settings.items() if name != UNTIL_FINISH}
            consul = replace(consul, settings=kept, is_finished=True)
            finish = changes.Remove(CONFIG / UNTIL_FINISH), _record(consul)
            apply_all(finish, dry_run=dry_run, timeout=timeout)
        if consul is not None:
            _swap(consul, live=live, dry_run=dry_run, timeout=timeout)


def _has_swapped() -> bool:
    return move.is_alias() and system.unit_state(AGENT_UNIT).is_active


def _record(consul: Replaced) -> changes.Write:
    return changes.Write(RECORD, msgspec.json.encode(consul), 0o600)


def _prepare(*, live: bool, accept_loss: bool, dry_run: bool, timeout: float) -> Replaced | None:
    """Check the host, and split it for a live move. Returns Consul's agent if it can be swapped."""
    split = read_split()
    if live and split and (rest := list(plan_split(split))):
        carry_out(rest, dry_run=dry_run, timeout=timeout)
        if split.files:
            echo(*next_steps(split))
            return None
    if not (pid := consul_pid()):
        raise Failure(f"Error: {UNIT} does not run; start it, so that it can be checked")
    agent = running_agent(pid, live=live)
    consul = inspect_consul(agent, live=live, accept_loss=accept_loss)
    with chdir(consul.working_directory):
        facts, config, warnings = _preview(consul)
        if facts.has_data or facts.unit(AGENT_UNIT).has_process:
            raise Failure(f"Error: Lictor has run on this host; move away {facts.data_dir}")
        is_splitting = live and agent.config.server and split is None
        check_consul_directory(replace(config, server=True) if is_splitting else config)
    echo(*(f"Warning: {it}" for it in warnings if not it.startswith(_NO_NEWS)), err=True)
    if not live:
        if agent.config.server:
            cluster.require_all_returned(agent.config, agent.key)
        elif not (agent.own.get("retry_join") or dry_run):
            cluster.require_servers_moved(agent.config)
        return consul
    planned = []
    if split is None and (split := new_split(agent, consul, facts.program)):
        planned = list(plan_split(split))
        consul = replace(consul, own_files=(*consul.own_files, str(CLIENT_DROP_IN)))
    if is_splitting or not cluster.is_mirrored():
        carry_out(planned, dry_run=dry_run, timeout=timeout)
        echo(*([] if dry_run and planned else next_steps(split)))
        return None
    apply_all(planned, dry_run=dry_run, timeout=timeout)
    return consul


def _preview(consul: Replaced) -> tuple[Facts, AgentConfig, list[str]]:
    facts = survey(None, consul)
    if paths_of_manual_swap():  # that guide has copied two units
        files = {path: it for path, it in facts.files.items() if path not in _COPIED_UNITS}
        facts = dataclasses.replace(facts, files=files)
    config, warnings = preview(Request(), facts, choose_source(Request(), facts))
    return facts, config, list(warnings)


def _swap(consul: Replaced, *, live: bool, dry_run: bool, timeout: float) -> None:
    with chdir(consul.working_directory):
        facts, config, _ = _preview(consul)
        if RECORD.exists() and consul_pid():
            check_consul_directory(config)
    planned = plan_install(Request(), facts, Source.EXISTING, config)
    if not RECORD.exists():
        first = next(at for at, it in enumerate(planned) if isinstance(it, changes.Write))
        planned.insert(first, _record(consul))
    if not SAVED_UNITS.exists():
        planned.append(changes.MakeDirectory(SAVED_UNITS, 0o700))
    planned += move.plan_swap(consul, facts.program, is_server=config.server)
    remarks = list(notes(facts, config, planned))
    if live and consul.is_finished and (split := read_split()):
        planned += plan_merge(split)
        remarks = []  # they ask for the restart that this does
    carry_out(planned, dry_run=dry_run, timeout=timeout)
    echo(*remarks)
    if dry_run:
        return
    agent = f"The {'server' if config.server else 'client'} {config.node_name}"
    if reason := move.await_start(timeout):
        echo(f"{agent} answers nothing yet. {reason}.", "Run this command on the others now.")
        return
    await_member(config, resolves=False, timeout=timeout)
    echo(f"{agent} {verdict(config, resolves=False) if consul.had_names else 'is ready.'}")
    if live and not consul.is_finished:
        echo(
            "Move the next host when `lictor migrate status` succeeds.",
            "After `lictor migrate finish`, run `lictor install -from-consul -live` here again.",
        )


def return_to_consul(*, accept_loss: bool, dry_run: bool, timeout: float) -> None:
    """Undo the swap; on a host that is not swapped, the split."""
    with exclusive_run():
        run = partial(carry_out, dry_run=dry_run, timeout=timeout)
        consul, split = read_record(), read_split()
        if consul is None:
            assert split is not None
            run(list(plan_unsplit(split)))
        elif consul.is_finished:
            run(removal())
            echo("The migration has finished, so Consul does not return. Lictor's data is kept.")
        else:
            if consul.is_live and not accept_loss:
                _require_unfinished()
            planned = list(move.plan_return(consul))
            apply_all(removal(), dry_run=dry_run, timeout=timeout)
            if dropped := _dropped_writes(consul):  # now, since a later step may fail
                echo("Consul lacks these changes, so repeat them there:")
                echo(*(f"  {line}" for line in dropped))
            run(planned)
            if dry_run:
                return
            if not consul.is_live:
                echo("Consul has the data of the move, and serves once all its servers run.")
            elif split:
                echo("To end the move, run this command again after `lictor migrate abort`.")
            if dropped:
                echo("Repeat in Consul the changes that are listed above.")


def _require_unfinished() -> None:
    if not ((DATA / "node-id").exists() and (UNITS / AGENT_UNIT).exists()):
        return
    try:
        phase = cluster.phase()
    except ClientError as error:
        raise Failure(
            f"Error: Lictor does not say whether the migration has finished: {error}",
            "If you know that it has not, add -accept-loss.",
        ) from error
    if phase in {"finishing", "finished"}:
        raise Failure(
            f"Error: the migration is {phase}, so Consul must not return",
            "Run `lictor install -from-consul -live`. After that, -uninstall only removes Lictor.",
        )


def _dropped_writes(consul: Replaced) -> list[str]:
    lines = []
    try:
        for line in dropped_writes(consul):
            lines.append(line)  # noqa: PERF402 - an error must keep the lines before it
    except (Failure, InvalidConfig, StorageError, Damaged, ValueError, OSError) as error:
        lines.append(f"(The others could not be listed: {error})")  # Consul must return anyway
    return lines
