"""The ``lictor`` entry point: finds the command, runs it, and maps the outcome to an exit code.

Command modules are imported lazily, so ``lictor kv get`` in a shell loop costs little more than
interpreter startup and one request.
"""

from __future__ import annotations

import gc
import importlib
import sys
import threading
from collections.abc import Iterable, Sequence
from typing import Final

import click

from lictor.process.crashes import report, report_thread
from lictor.process.errors import BadFlag, Failure, UnknownFlag, UsageError, error_prefix
from lictor.process.exit_codes import permanent
from lictor.process.terminal import echo, echo_block, echo_error, finish_streams, prepare_streams
from lictor.shell import command_line

from .commands.base import Command, Group

TASKS: Final[dict[str, dict[str, tuple[str, str]]]] = {
    "Get started": {
        "demo": ("demo", "Start a local demo cluster and give a tour of it"),
        "example": ("example", "Run an example HTTP service that registers itself"),
        "install": ("install.command", "Make this host a member of a secured cluster"),
        "init": ("init.command", "Write the files of a secured cluster, and create its tokens"),
        "agent": ("agent.command", "Run a Lictor agent"),
        "validate": ("agent.validate", "Check configuration files without starting an agent"),
        "version": ("version", "Print the version"),
    },
    "Discover services": {
        "run": ("run.command", "Run a program as a service, with its health check and sidecar"),
        "catalog": ("catalog", "List the datacenters, nodes and services in the catalog"),
        "services": ("services", "Register and deregister services with the agent"),
        "dns": ("dns", "Explain the response to a DNS query"),
        "sync": ("sync", "Sync the catalog with Docker or Kubernetes"),
        "maint": ("maint", "Take a node or service out of discovery, for maintenance"),
        "rtt": ("rtt", "Estimate the network latency from one node to another"),
    },
    "Store configuration": {
        "kv": ("kv", "Read and write the key-value store"),
        "plan": ("plan", "Show how the cluster differs from a folder"),
        "apply": ("plan", "Write the keys and config entries of a folder"),
        "watch": ("watch", "Run a command when cluster data changes"),
    },
    "Coordinate processes": {
        "lock": ("lock", "Run a command while holding a lock"),
        "event": ("event", "Fire a user event"),
        "exec": ("exec", "Run a command on many nodes"),
    },
    "Run the service mesh": {
        "connect": (
            "connect.command",
            "Run sidecar proxies and manage the service mesh CA and gateways",
        ),
        "intention": (
            "intention.command",
            "Manage intentions, which allow or deny service connections",
        ),
        "config": ("config", "Manage configuration entries"),
        "rollout": ("rollout.command", "Shift traffic to a new version, and back if it is worse"),
    },
    "Secure a cluster": {
        "acl": ("acl", "Manage ACL tokens, policies, roles and auth methods"),
        "login": ("login", "Exchange a bearer token for an ACL token"),
        "logout": ("login", "Destroy an ACL token created by login"),
        "tls": ("tls.command", "Create a CA and certificates for agent TLS"),
        "keygen": ("keyring", "Generate a gossip encryption key"),
        "keyring": ("keyring", "Manage the gossip encryption keys"),
        "audit": ("audit", "List, export and verify the audit log"),
    },
    "Operate a cluster": {
        "host": ("host.command", "Invite, list and remove the hosts of a cluster"),
        "members": ("members", "List the members of the cluster"),
        "join": ("membership", "Join the agent to a cluster"),
        "leave": ("membership", "Gracefully leave the cluster and stop the agent"),
        "force-leave": ("membership", "Force a failed member into the left state"),
        "reload": ("membership", "Reload the agent's configuration"),
        "systemd": ("agent.systemd", "Commands that the agent's systemd units run"),
        "migrate": ("migrate.command", "Move a running Consul fleet to Lictor"),
        "operator": ("operator.command", "Manage Raft peers, autopilot and federation"),
        "snapshot": (
            "snapshot.command",
            "Save, restore and inspect snapshots of the cluster state",
        ),
    },
    "Find a fault": {
        "doctor": ("doctor", "Check a cluster and say how to fix what is wrong"),
        "monitor": ("monitor", "Stream the agent's log"),
        "info": ("members", "Show the agent's runtime statistics"),
        "troubleshoot": ("troubleshoot", "Check ports, and the upstreams of an Envoy sidecar"),
        "debug": ("debug", "Capture a debug archive from an agent"),
    },
}
"""The top-level commands under their headings in the help: module in ``commands``, and summary."""

NOT_BUILT: Final = {
    "peering": ("not_built", "Not available: cluster peering is not built"),
    "resource": ("not_built", "Not available: generic resources are not built"),
}
"""Consul's commands that only say why they are missing. The help does not list them."""

COMMANDS: Final = {name: row for rows in (*TASKS.values(), NOT_BUILT) for name, row in rows.items()}

USAGE: Final = "Usage: lictor [--version] [--help] <command> [<args>]"
HELP: Final = frozenset({"-h", "-help", "--help"})
VERSION: Final = frozenset({"-v", "-version", "--version"})

EXIT_UNKNOWN_COMMAND: Final = 127


def main() -> None:
    """Run the command line of this process, and exit."""
    prepare_streams()
    threading.excepthook = report_thread
    gc.freeze()  # the modules hold no garbage, and scanning them takes longer than a request
    code = run(sys.argv[1:])
    finish_streams()
    gc.freeze()  # the same for the collections at exit
    sys.exit(code)


def run(arguments: Sequence[str]) -> int:
    """Run one command line and return its exit code.

    Output goes to ``sys.stdout`` and ``sys.stderr``.
    """
    options = list(arguments[: arguments.index("--")] if "--" in arguments else arguments)
    before = _leading_flags(options)
    wants_help = not HELP.isdisjoint(options)
    words = list(arguments[len(before) :])
    try:
        if any("\0" in word for word in arguments):
            raise Failure("Error: an argument contains a NUL character")
        if not wants_help and not VERSION.isdisjoint(before):
            return _run_command(["version"], wants_help=False)
        known = bool(words) and words[0] in COMMANDS
        if known and set(before) - HELP - VERSION:
            usage = command_line("lictor {} ... -FLAG", words[0])
            raise Failure(f"Error: flags go after the command: {usage}")
        if not known:
            return _show_commands(words, wants_help=wants_help)
        return _run_command(words, wants_help=wants_help)
    except Failure as failure:
        if failure.message:
            echo_error(failure.message)
        echo(*failure.details, err=True)
        return failure.code
    except KeyboardInterrupt:
        return 130
    except Exception as error:  # noqa: BLE001  (no input gives a traceback)
        report(error)
        return 1


def load(name: str) -> click.Command:
    """Import the command ``name``: its module's attribute of that name, with underscores.

    Raises:
        Failure: the module, or one that it imports, is not installed.
    """
    try:
        module = importlib.import_module(f"{__package__}.commands.{COMMANDS[name][0]}")
    except ModuleNotFoundError as error:
        raise Failure(f"Error loading the command {name}: {error}") from error
    found = getattr(module, name.replace("-", "_"))
    if not isinstance(found, click.Command):
        raise TypeError(f"{module.__name__} has no command {name}")
    return found


def _show_commands(words: Sequence[str], *, wants_help: bool) -> int:
    """List the commands, since ``words`` name none."""
    if words and words[0] == "help":
        words = words[1:]
        if words and words[0] in COMMANDS:
            found, context, _ = _resolve(words)
            echo_block(found.get_help(context), err=not wants_help)
            return 0 if wants_help else EXIT_UNKNOWN_COMMAND
    if words and not wants_help:
        _report_unknown(words[0], COMMANDS.keys() - NOT_BUILT.keys(), parent="lictor")
        echo(USAGE, 'Run "lictor -h" for the commands.', err=True)
    else:
        echo_block(_usage(), err=not wants_help)
    return 0 if wants_help else EXIT_UNKNOWN_COMMAND


def _resolve(words: Sequence[str]) -> tuple[click.Command, click.Context, list[str]]:
    """The innermost command that ``words`` name, its context, and the remaining words."""
    found = load(words[0])
    context = click.Context(found, info_name=command_line("lictor {}", words[0]))
    rest = list(words[1:])
    while isinstance(found, click.Group) and rest and rest[0] in found.commands:
        name = rest.pop(0)
        found = found.commands[name]
        context = click.Context(found, parent=context, info_name=name)
    return found, context, rest


def _run_command(words: Sequence[str], *, wants_help: bool) -> int:
    """Resolve the subcommand, then run it or show its help."""
    found, context, rest = _resolve(words)
    if wants_help:
        echo_block(found.get_help(context))
        return 0
    if isinstance(found, Group):  # it needs a known subcommand
        if rest and not rest[0].startswith("-"):
            _report_unknown(rest[0], found.listed(), parent=context.command_path)
        echo_block(found.get_help(context), err=True)
        return 1
    return _invoke(found, context, rest)


def _invoke(found: click.Command, context: click.Context, rest: list[str]) -> int:
    """Run one command. Its context's ``obj`` is :func:`run`, for a command that runs others."""
    try:
        with (
            error_prefix("Error"),
            found.make_context(context.info_name, rest, context.parent, obj=run) as ready,
        ):
            code = found.invoke(ready)
    except BadFlag as mistake:
        echo_error(mistake.message)
        echo(*mistake.details, err=True)
        if isinstance(found, Command) and isinstance(mistake, UnknownFlag):
            echo_block(found.flag_summary(), err=True)
            known = (one.word for one in found.flags)
            echo(*_suggestion(mistake.word, known, prefix="-"), err=True)
        return permanent(found.misuse_code if isinstance(found, Command) else mistake.code)
    except UsageError as misuse:
        if misuse.message:
            echo(misuse.message, "", err=True)
        echo_block(found.get_help(context), err=True)
        return misuse.code
    except click.exceptions.Exit as ended:
        return ended.exit_code
    except click.Abort:
        return 130
    except click.ClickException as mistake:
        echo_error(f"Error: {mistake.format_message()}")
        return mistake.exit_code
    return code if isinstance(code, int) else 0


def _leading_flags(options: Sequence[str]) -> list[str]:
    for count, word in enumerate(options):
        if not word.startswith("-"):
            return list(options[:count])
    return list(options)


def _report_unknown(typed: str, known: Iterable[str], *, parent: str) -> None:
    echo_error(f'Error: unknown command "{parent} {typed}"')
    echo(*_suggestion(typed, known, prefix=f"{parent} "), "", err=True)


def _suggestion(typed: str, known: Iterable[str], *, prefix: str) -> list[str]:
    """A line that names what ``typed`` may stand for, or none."""
    from .console.typos import closest

    choices = " or ".join(f'"{prefix}{match}"' for match in closest(typed, known))
    return [f"Did you mean {choices}?"] if choices else []


def _usage() -> str:
    width = max(map(len, COMMANDS))
    lines = [USAGE, "", "Available commands are:"]
    for task, rows in TASKS.items():
        lines += ["", f"  {task}"]
        lines += [f"    {name:<{width}}    {summary}" for name, (_, summary) in rows.items()]
    lines += ["", 'Run "lictor <command> -h" for its flags and examples.']
    return "\n".join([*lines, f"The manual is in {_manual()}."])


def _manual() -> str:
    """The package and the archive have it beside their Python, the image in /usr, and pip none."""
    from pathlib import Path  # slow to import

    folders = (Path(prefix, "share/doc/lictor/docs") for prefix in (sys.prefix, "/usr"))
    return next((str(path) for path in folders if path.is_dir()), "docs/ of Lictor's source")


if __name__ == "__main__":
    main()
