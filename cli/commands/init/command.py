"""``lictor init``: its flags, and what it prints."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path
from random import SystemRandom
from typing import TYPE_CHECKING

from msgspec.structs import replace

from lictor.cli.commands.base import command
from lictor.cli.commands.keyring import new_key
from lictor.cli.console.flags import BOOL, DURATION, TEXT, flag, text_named
from lictor.process.errors import Failure, UsageError
from lictor.process.terminal import echo
from lictor.shell import command_line

from .inventory import Host, Inventory, new_inventory, parse_host, with_hosts, without_hosts

if TYPE_CHECKING:
    from .directory import Directory
    from .plan import Plan

HOST = text_named("name=address")


@command("init", usage="DIR [options]", max_args=1, interspersed=True)
@flag("-server", HOST, "A server, and its IP address or host name. May be repeated.", multiple=True)
@flag(
    "-client",
    HOST,
    "A client agent, and its IP address or host name. May be repeated.",
    multiple=True,
)
@flag(
    "-datacenter",
    TEXT,
    "The datacenter of these hosts; by default dc1, or the first one in DIR. Later ones are"
    " federated with the first.",
    default="",
)
@flag(
    "-remove",
    text_named("name"),
    "Remove a host; the next -finish revokes it. No data is deleted. May be repeated.",
    multiple=True,
)
@flag("-renew", BOOL, "Renew all certificates, not only those that expire within 90 days.")
@flag(
    "-finish", BOOL, "Create the tokens in the running cluster, and admit and check each new agent."
)
@flag(
    "-recreate-tokens",
    BOOL,
    "With -finish, create the tokens again that were deleted, or lost in a restore.",
)
@flag(
    "-rotate-management-token",
    BOOL,
    "With -finish, replace the management token in the cluster and in DIR.",
)
@flag(
    "-token-file",
    TEXT,
    "With -finish, a file with the management token to use. The default is that of DIR, or if"
    " it was deleted, that of the environment.",
    default="",
)
@flag(
    "-timeout",
    DURATION,
    "With -finish, how long to wait for each of a leader, the agents and their reports.",
    default=30.0,
)
def init(
    args: tuple[str, ...],
    server: tuple[str, ...],
    client: tuple[str, ...],
    datacenter: str,
    remove: tuple[str, ...],
    renew: bool,
    finish: bool,
    recreate_tokens: bool,
    rotate_management_token: bool,
    token_file: str,
    timeout: float,
) -> None:
    """Writes a folder for each host of a secured cluster.

    The agents get verified TLS, a gossip key, default deny, the mesh and the UI.
    Copy DIR/NAME to its host, and run `lictor agent -config-dir` on it. Then run
    -finish, after which the cluster renews its certificates, and `lictor host`
    adds and removes hosts. Until the agent CA is rotated, this command can do so
    too: it overwrites no secret and no file that you have edited.

    $ lictor init cluster -server s1=10.0.0.1 -server s2=10.0.0.2 -server s3=10.0.0.3
    $ lictor init cluster -client app=app.example.com
    $ lictor init -finish cluster
    $ lictor init cluster -remove app
    $ lictor init cluster -datacenter dc2 -server t1=10.1.0.1

    On one machine, use the addresses 127.0.0.1, 127.0.0.2 and so on.
    """
    from .directory import Directory  # loads OpenSSL, which -h does not need

    if not args or not args[0]:
        raise UsageError("Error: the directory is missing")
    if finish and (server or client or datacenter or remove or renew):
        raise Failure("Error: -finish takes no hosts and no -renew; run it once the agents run")
    if (recreate_tokens or rotate_management_token or token_file) and not finish:
        raise Failure(
            "Error: -recreate-tokens, -rotate-management-token and -token-file need -finish"
        )
    if datacenter and not (server or client):
        raise Failure("Error: -datacenter needs a -server or a -client")
    if timeout <= 0:
        raise Failure("Error: -timeout must be positive")
    directory = Directory(Path(args[0]))
    try:
        with directory.locked():
            if finish:
                _finish(
                    directory,
                    timeout,
                    token_file,
                    recreate=recreate_tokens,
                    rotate=rotate_management_token,
                )
            else:
                _write(directory, server, client, datacenter.lower(), remove=remove, renew=renew)
    except OSError as error:
        raise Failure(f"Error: {error.filename or args[0]}: {error.strerror}") from error


def _write(
    directory: Directory,
    servers: Sequence[str],
    clients: Sequence[str],
    datacenter: str,
    *,
    remove: Sequence[str],
    renew: bool,
) -> None:
    from .plan import plan

    rng = SystemRandom()
    before = directory.inventory() or new_inventory(
        datacenter or "dc1", gossip_key=new_key(), rng=rng
    )
    specs = [
        parse_host(text, datacenter=datacenter or before.primary, is_server=is_server)
        for texts, is_server in ((servers, True), (clients, False))
        for text in texts
    ]
    after = with_hosts(without_hosts(before, remove), specs, rng)
    removed = [host for host in before.hosts if host not in after.hosts]
    added = [host for host in after.hosts if host not in before.hosts]
    for host in added:
        directory.require_unused(directory.path / host.name)
    planned = plan(
        after,
        directory=directory.path.resolve(),
        read=directory.read,
        named={spec.name for spec in specs},
        renew=renew,
        now=datetime.now(UTC),
    )
    directory.write(planned.files)
    echo(*_changes(directory.path, added, planned), *planned.notes, *_cautions(after, added))
    if removed:
        _warn_of_unrecorded_tokens(directory, before, removed)
    echo(*_next_steps(directory.path, after, added, removed, planned))


def _warn_of_unrecorded_tokens(
    directory: Directory, inventory: Inventory, removed: Sequence[Host]
) -> None:
    from .replaced import replacements

    found = replacements(replace(inventory, hosts=tuple(removed)), directory.read)
    for path in sorted({each.path for each in found if each.old != inventory.metrics}):
        echo(f"Warning: {path} has a token that -finish does not know. Delete that token yourself.")


def _finish(
    directory: Directory, timeout: float, token_file: str, *, recreate: bool, rotate: bool
) -> None:
    from .access import management_secrets
    from .finish import finish
    from .plan import METRICS, OPERATOR

    if (inventory := directory.inventory()) is None:
        raise Failure(f"Error: {directory.path} has no cluster; write one with -server first")
    secrets = management_secrets(inventory, token_file)
    if faults := finish(
        directory, inventory, timeout=timeout, secrets=secrets, recreate=recreate, rotate=rotate
    ):
        echo(
            "Warning: the doctor has findings on other agents:",
            *(f"  {each}" for each in faults),
            err=True,
        )
    outcome = "The tokens exist" if faults else "The cluster is ready"
    environment = str(directory.path / OPERATOR)
    if "/" not in environment:  # a shell would search PATH for it
        environment = f"./{environment}"
    echo(
        f"{outcome}. Prometheus scrapes the agents with {directory.path / METRICS}.",
        "",
        "Next:",
        command_line("  . {}", environment),
        "  lictor doctor",
    )
    if rotate:
        echo("  Copy each updated secrets.hcl to its host, in case the servers are ever rebuilt.")


def _changes(directory: Path, added: Sequence[Host], planned: Plan) -> Iterator[str]:
    for host in added:
        yield f"Wrote {directory / host.name}: {host.role} at {host.address} in {host.datacenter}"
    new = {host.name for host in added}
    for file in planned.files:
        if file.path.partition("/")[0] not in new:
            yield f"{'Updated' if file.replaces else 'Wrote'} {directory / file.path}"
    if not planned.files:
        yield f"Nothing to write in {directory}"


def _cautions(inventory: Inventory, added: Sequence[Host]) -> Iterator[str]:
    for datacenter in {host.datacenter for host in added if host.is_server}:
        if (count := len(inventory.servers(datacenter))) % 2 == 0:
            yield (
                f"{datacenter} has {count} servers, which tolerate no more failures than "
                f"{count - 1}. Three or five are usual."
            )
    if inventory.finished.is_managed:
        yield (
            "This cluster renews its certificates itself. `lictor host invite` and "
            "`lictor host remove` change its hosts without this directory."
        )
    if by_name := [host.name for host in added if host.ip is None]:
        yield (
            f"{', '.join(by_name)}: an agent that is given by host name binds its host's private "
            "IPv4 address. For another, edit bind_addr in its agent.hcl."
        )


def _next_steps(
    directory: Path,
    inventory: Inventory,
    added: Sequence[Host],
    removed: Sequence[Host],
    planned: Plan,
) -> Iterator[str]:
    pending = [host for host in inventory.hosts if host.name not in inventory.finished.hosts]
    is_local = inventory.hosts[0].is_loopback
    updated = [file.path for file in planned.files if file.replaces and "/" in file.path]
    if pending or updated or removed:
        yield from ("", "Next:")
    for host in removed:
        yield from _retirement(directory, inventory, host)
    if any(path.endswith(".hcl") for path in updated) and not is_local:
        yield "  Copy each updated cluster.hcl to its host. An agent reads it at its next start."
    if any(path.endswith(".pem") for path in updated):
        copy = "" if is_local else "Copy each updated tls folder to its host. "
        yield f"  {copy}An agent loads a new certificate by itself."
    if not pending:
        if removed:
            yield "  Then delete the tokens:"
            yield command_line("    lictor init -finish {}", directory)
        return
    if is_local:
        yield "  Start the agents. Each keeps its data in data/ of its folder."
        for host in pending:
            yield command_line("    lictor agent -config-dir {} &", directory / host.name)
    else:
        yield f"  Copy these folders to their hosts: {', '.join(host.name for host in pending)}."
        yield "  Start each agent as the owner of its folder. It keeps its data in data/ there."
        yield "    lictor agent -config-dir FOLDER"
    yield "  Then, here:"
    yield command_line("    lictor init -finish {}", directory)
    if len(added) == len(inventory.hosts):
        yield f"  Keep {directory} private: it has the CA's key and all tokens."


def _retirement(directory: Path, inventory: Inventory, host: Host) -> Iterator[str]:
    yield f"  Retire {host.name}, if it has joined. With the variables of operator.env:"
    yield command_line("    lictor leave -http-addr={}", host.url)
    if servers := inventory.servers(host.datacenter):
        yield "  or, if it is down:"
        yield command_line("    lictor force-leave -http-addr={} {}", servers[0].url, host.name)
    local = "" if inventory.has_name(host.name) else f", and {directory / host.name}"
    yield f"  Disable its agent on the host. Delete its folder there{local}."
