"""``lictor install``: its flags."""

from __future__ import annotations

import os
from functools import partial
from pathlib import Path
from typing import Final

from lictor.cli.commands.base import command
from lictor.cli.console.flags import BOOL, DURATION, TEXT, flag, text_named
from lictor.process.errors import Failure

SYSTEMD_RUNTIME: Final = Path("/run/systemd/system")
"""Exists if systemd has booted the host. Source: sd_booted(3)."""


@command("install")
@flag("-new-cluster", BOOL, "Start a new cluster, with this host as its first server.")
@flag("-restore", text_named("file"), "With -new-cluster: rebuild a lost cluster from a snapshot.")
@flag("-enroll-file", text_named("file"), "Join with this invitation; - for standard input.")
@flag(
    "-config-dir",
    text_named("folder"),
    "Copy this configuration to /etc/lictor, such as a host's folder from `lictor init`.",
)
@flag("-from-consul", BOOL, "Replace the running consul.service, with its settings and data.")
@flag("-live", BOOL, "With -from-consul: take this host's next step in a live migration.")
@flag("-accept-loss", BOOL, "In a move from Consul: go on even if a loss could widen access.")
@flag("-uninstall", BOOL, "Stop and remove the units. The data and the configuration stay.")
@flag("-node", TEXT, "A new host's node name; by default the invitation's, or the host name.")
@flag("-bind", text_named("address"), "The IP address at which the others reach a new host.")
@flag("-datacenter", TEXT, "The datacenter of a new cluster; dc1 by default.")
@flag("-dry-run", BOOL, "Check the host and print the changes, but make none.")
@flag("-timeout", DURATION, "How long to wait for the started agent to be ready.", default=120.0)
def install(
    new_cluster: bool,
    restore: str | None,
    enroll_file: str | None,
    config_dir: str | None,
    from_consul: bool,
    live: bool,
    accept_loss: bool,
    uninstall: bool,
    node: str | None,
    bind: str | None,
    datacenter: str | None,
    dry_run: bool,
    timeout: float,
) -> None:
    """Makes this host a running member of a secured cluster. Needs root and systemd.

    It creates the users, the directories and the units, and lets systemd-resolved
    resolve .consul names. It prints each change, and returns when the agent is
    ready. You can run it again, also after an interruption.

    On the first server, where root's commands then need no token:

    $ lictor install -new-cluster
    $ lictor host invite -server > invitation

    On every other host:

    $ lictor install -enroll-file=invitation

    If all servers are lost:

    $ lictor install -new-cluster -restore=backup.snap

    On each host of a Consul datacenter; -uninstall then returns to Consul:

    $ lictor install -from-consul

    Without flags, it uses the configuration that is in /etc/lictor.
    """
    if "" in {enroll_file, config_dir}:
        raise Failure("Error: -enroll-file and -config-dir need a path")
    if restore is not None and not (restore and new_cluster):
        raise Failure("Error: -restore needs a path, and -new-cluster")
    if sum(map(bool, (new_cluster, enroll_file, config_dir, from_consul, uninstall))) > 1:
        raise Failure(
            "Error: give only one of -new-cluster, -enroll-file, -config-dir, -from-consul, "
            "-uninstall"
        )
    _check_move_flags(from_consul, live, accept_loss, uninstall)
    given = {"node_name": node, "bind_addr": bind, "datacenter": datacenter and datacenter.lower()}
    settings = {name: value for name, value in given.items() if value}
    if settings and not (new_cluster or enroll_file):
        raise Failure("Error: -node, -bind and -datacenter need -new-cluster or -enroll-file")
    if timeout <= 0:
        raise Failure("Error: -timeout must be positive")
    _require_root_and_systemd()
    from . import driver  # loads OpenSSL, which -h does not need
    from .backup import AFTER_MOVE
    from .consul.record import RECORD, SPLIT, paths_of_manual_swap
    from .facts import Request

    if (
        from_consul
        or RECORD.exists()
        or SPLIT.exists()
        or (not uninstall and paths_of_manual_swap())
    ):
        if new_cluster or enroll_file or config_dir:
            raise Failure(
                "Error: this host moves, or has moved, from Consul, so it keeps those settings",
                "`lictor install` without flags starts or repairs it.",
                f"To replace a server or to rebuild the cluster, see {AFTER_MOVE}.",
            )
        from .consul import driver as move  # loads the server's state store

        step = move.return_to_consul if uninstall else partial(move.replace_consul, live=live)
        step(accept_loss=accept_loss, dry_run=dry_run, timeout=timeout)
        return
    if uninstall:
        driver.uninstall(dry_run=dry_run)
        return
    folder = Path(config_dir).resolve() if config_dir else None
    request = Request(new_cluster=new_cluster, folder=folder, settings=settings)
    driver.install(request, enroll_file or "", restore or "", dry_run=dry_run, timeout=timeout)


def _check_move_flags(from_consul: bool, live: bool, accept_loss: bool, uninstall: bool) -> None:
    if live and not from_consul:
        raise Failure("Error: -live needs -from-consul")
    if accept_loss and not (uninstall or (from_consul and not live)):
        raise Failure("Error: -accept-loss needs -uninstall, or -from-consul without -live")


def _require_root_and_systemd() -> None:
    if os.geteuid() != 0:
        raise Failure("Error: `lictor install` needs root; run it with sudo")
    if not SYSTEMD_RUNTIME.is_dir():
        raise Failure(
            "Error: `lictor install` needs systemd, which does not run on this host",
            "Use `lictor init`, and start `lictor agent` yourself: see docs/tutorials/init.md.",
        )
