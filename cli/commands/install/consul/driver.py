"""Takes a host's next step away from Consul, or back to it. Functions raise Failure."""

from __future__ import annotations

import dataclasses
import os
import sys
from contextlib import chdir
from functools import partial
from pathlib import Path
from time import monotonic  # noqa: TID251 - a command has no Runtime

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
from lictor.process.signals import termination_interrupts
from lictor.process.terminal import echo
from lictor.raft.errors import StorageError
from lictor.registry.config import AgentConfig, InvalidConfig
from lictor.registry.config.consul_directory import GOSSIP_LOG
from lictor.registry.snapshots.archive import Damaged
from lictor.shell import join

from . import cluster, move, rehearsal, way_back
from .dropped import dropped_writes
from .failed_start import find_state_holders
from .inspection import consul_pid, inspect_consul, manual_swap, running_agent, settled_consul_pid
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
"""Warnings to leave out: Consul skips the same files, and the move sets ``bootstrap_expect``."""
_LATER_FAILURE = (
    "If Lictor fails from now on, Consul stays stopped: other servers may have this one's state.",
    "Then correct the cause and run this command again. Or return to Consul: run "
    "`lictor install -uninstall` here, and on every server and client that has moved by then.",
)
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
            way_back.require_user(consul)
            _swap(consul, live=live, dry_run=dry_run, timeout=timeout)


def _has_swapped() -> bool:
    return move.is_alias() and system.unit_state(AGENT_UNIT).is_active


def _record(consul: Replaced) -> changes.Write:
    return changes.Write(RECORD, msgspec.json.encode(consul), 0o600)


def _prepare(*, live: bool, accept_loss: bool, dry_run: bool, timeout: float) -> Replaced | None:
    """Check the host, and split it if ``live``. Return Consul's agent if it can be swapped."""
    split = read_split()
    if live and split and (rest := list(plan_split(split))):
        carry_out(rest, dry_run=dry_run, timeout=timeout)
        if split.files:
            echo(*next_steps(split))
            return None
    if not (pid := settled_consul_pid() if live and split else consul_pid()):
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
    consul = rehearsal.with_low_ports(consul, config)
    rehearsal.rehearse(consul, facts, pid)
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


def _plan_swap(consul: Replaced) -> tuple[Facts, AgentConfig, list[changes.Change]]:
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
    return facts, config, planned


def _swap(consul: Replaced, *, live: bool, dry_run: bool, timeout: float) -> None:
    facts, config, planned = _plan_swap(consul)
    remarks = list(notes(facts, config, planned))
    if live and consul.is_finished and (split := read_split()):
        planned += plan_merge(split)
        remarks = []  # they ask for the restart that this does
    # Once an agent has run here, Consul's state is outdated, and only an operator may go back.
    is_first_start = bool(consul_pid()) and not (DATA / "node-id").exists()
    with termination_interrupts(hangup=True) as interrupts:
        try:
            carry_out(planned, dry_run=dry_run, timeout=timeout)
            echo(*remarks)
            if dry_run:
                return
            _await_agent(consul, config, timeout)
        except (Failure, ClientError, OSError, KeyboardInterrupt) as error:
            interrupts.ignore()
            if dry_run or consul.is_finished or not RECORD.exists():
                raise
            failure = error if isinstance(error, Failure) else Failure(f"Error: {error}")
            if isinstance(error, KeyboardInterrupt):
                failure = Failure("Error: the move was interrupted", code=128 + interrupts.number)
            where = "here" if consul.is_live else "on every host that has moved"
            outcome = [f"Or return to Consul: run `lictor install -uninstall` {where}."]
            if is_first_start and not move.is_starting():
                outcome = _fall_back(consul, config, timeout)
            elif isinstance(error, KeyboardInterrupt):
                outcome.insert(0, "This host may have no agent until you run this command again.")
            raise Failure(failure.message, *failure.details, *outcome, code=failure.code) from error
    if is_first_start:
        command = join(["lictor", "validate", *consul.config_paths, str(CONFIG)])
        echo(f"To check this agent's settings after a change: {command}")
    if live and not consul.is_finished:
        echo(
            "Move the next host when `lictor migrate status` succeeds.",
            "After `lictor migrate finish`, run `lictor install -from-consul -live` here again.",
        )


def _await_agent(consul: Replaced, config: AgentConfig, timeout: float) -> None:
    agent = f"The {'server' if config.server else 'client'} {config.node_name}"
    if reason := move.await_start(timeout):
        echo(f"{agent} answers nothing yet. {reason}.", "Run this command on the others now.")
        echo(*_LATER_FAILURE)
    else:
        await_member(config, resolves=False, timeout=timeout)
        ready = verdict(config, resolves=False) if consul.had_names else "is ready."
        echo(f"{agent} {ready}")


def _fall_back(consul: Replaced, config: AgentConfig, timeout: float) -> list[str]:
    """Start Consul again if that is safe. Returns what the operator must know."""
    try:
        echo("Lictor did not start.")
    except Failure:  # the terminal is gone, and Consul must return anyway
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    try:
        if move.is_alias():
            system.run("systemctl", "stop", "--job-mode=ignore-dependencies", AGENT_UNIT)
        if holders := find_state_holders(consul, config):
            system.run("systemctl", "start", "--no-block", AGENT_UNIT)
            return [
                "Consul stays stopped, because other servers of Lictor may have this one's state.",
                "To return to Consul, run `lictor install -uninstall` on each client that has "
                f"moved, and on these servers: {', '.join(sorted([config.node_name, *holders]))}",
            ]
        _start_consul(consul, way_back.kept_data(), dry_run=False, timeout=timeout)
    except (Failure, StorageError, OSError) as error:
        advice = "run `lictor install -uninstall`" if RECORD.exists() else "start Consul"
        return [*str(error).splitlines(), f"So Consul is not back. Correct that, and {advice}."]
    if config.server or consul.is_live:
        return ["Consul runs again on this host, as it did before."]
    return ["Consul runs again on this host, but its servers have moved."]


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
            if not dry_run:
                echo("The migration has finished, so Consul does not return. The data is kept.")
        else:
            if consul.is_live and not accept_loss:
                _require_unfinished()
            way_back.require_return(consul, accept_loss=accept_loss)
            _go_back(consul, dry_run=dry_run, timeout=timeout)
            if not (dry_run or consul.is_live):
                echo("Consul has the data of the move, and serves once all its servers run.")
            elif split and not dry_run:
                echo("To end the move, run this command again after `lictor migrate abort`.")


def _go_back(consul: Replaced, *, dry_run: bool, timeout: float) -> None:
    """Return to Consul. If Consul exits before it has met another agent, start Lictor again."""
    kept, before = way_back.kept_data(), _gossip_log(consul)
    try:
        _start_consul(consul, kept, dry_run=dry_run, timeout=timeout)
    except way_back.NoAnswer as error:
        advice = f"Lictor is gone, and its data is in {kept}. Correct the cause, and start Consul."
        has_run = before != _gossip_log(consul) or not isinstance(error, way_back.Exited)
        if not has_run and (kept / "node-id").exists():
            echo("Consul did not start, so Lictor returns.")
            stop = changes.systemctl("stop", "--job-mode=ignore-dependencies", UNIT)
            apply_all([stop, changes.MoveData(kept, DATA)], dry_run=False, timeout=timeout)
            apply_all(_plan_swap(consul)[2], dry_run=False, timeout=timeout)
            move.await_start(timeout)
            advice = (
                "Lictor's agent runs again, but its proxies and `lictor-run@` are disabled. "
                "Correct the cause, and run this command again."
            )
        raise Failure(error.message, *error.details, advice) from error


def _gossip_log(consul: Replaced) -> bytes:
    path = Path(consul.data_dir, GOSSIP_LOG)
    return path.read_bytes() if path.exists() else b""


def _start_consul(consul: Replaced, kept: Path, *, dry_run: bool, timeout: float) -> None:
    """Replace Lictor with Consul, and move Lictor's data to ``kept``."""
    planned = list(way_back.plan_return(consul, kept))
    first = [*way_back.plan_renewal(consul.data_dir), *removal()]
    apply_all(first, dry_run=dry_run, timeout=timeout)
    if dropped := _dropped_writes(consul):  # now, since a later step may fail
        echo("Consul lacks these changes, so repeat them there:")
        echo(*(f"  {line}" for line in dropped))
    wait = partial(way_back.await_consul, consul, monotonic())
    planned.append(changes.Call("Wait for an answer from Consul", wait))
    carry_out(planned, dry_run=dry_run, timeout=timeout)
    if dropped and not dry_run:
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
