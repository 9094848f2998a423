"""``lictor host adopt``: its arguments, and what it prints."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command
from lictor.cli.console.flags import BOOL, DURATION, flag
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.terminal import echo

if TYPE_CHECKING:
    from lictor.cli.commands.init.adoption import Proposal


@command(
    "adopt",
    usage="[options] [DIR]",
    max_args=1,
    http=Http.CLIENT,
    summary="Let a cluster from lictor init manage its hosts",
    interspersed=True,
)
@flag("-lost-ca-key", BOOL, "Adopt without ca-key.pem. The agent CA must be rotated afterwards.")
@flag("-timeout", DURATION, "With DIR, how long to wait for a leader.", default=30.0)
def adopt(agent: HTTPClient, args: tuple[str, ...], lost_ca_key: bool, timeout: float) -> None:
    """Hands the CA and the hosts in DIR, the directory of `lictor init`, to the cluster.

    No agent restarts, and no file changes. The servers then have the CA's key,
    and renew every certificate. This cannot be undone. Repeat the command for
    hosts that it had to skip.

    With DIR, it uses the servers and the CA in there. If DIR is lost, point it at
    a server of the primary datacenter, with a management token and with the
    tls/ca.pem of any host.

    $ lictor host adopt cluster
    $ lictor host adopt -lost-ca-key -http-addr=https://10.0.0.1:8501 -ca-file=ca.pem
    """
    from lictor.cli.commands.init import adoption, discovery  # they load OpenSSL

    if timeout <= 0:
        raise Failure("Error: -timeout must be positive")
    if not args and not lost_ca_key:
        raise Failure("Error: give the directory of `lictor init`, or if it is lost, -lost-ca-key")
    with error_prefix("Error adopting the cluster"):
        try:
            if args:
                server, proposal = _open(agent, Path(args[0]), timeout, needs_key=not lost_ca_key)
            else:
                server, proposal = agent, discovery.discover(agent)
        except OSError as error:
            raise Failure(f"Error: {error.filename}: {error.strerror}") from error
        outcome = adoption.adopt(server, proposal)
        records = adoption.read_records(server, proposal.root)
    for name, reason in outcome.skipped.items():
        echo(f"Warning: skipped {name}: {reason}", err=True)
    echo(*(f"Adopted {name}" for name in outcome.adopted), "The cluster manages its hosts.")
    if records is not None and not records.ca.can_sign:
        echo(
            "Without the CA's key it renews no certificate, so it has prepared a new CA.",
            "",
            "Next:",
            "  lictor host ca > new-ca.pem",
            "  Give that file to every program that calls an agent over TLS. Then:",
            "  lictor operator rotate agent-ca -ca-file=new-ca.pem",
        )


def _open(
    agent: HTTPClient, path: Path, timeout: float, *, needs_key: bool
) -> tuple[HTTPClient, Proposal]:
    """The environment may name another cluster, so only its token is used, and last."""
    from lictor.cli.commands.init.access import Access, management_secrets
    from lictor.cli.commands.init.adoption import proposal_of
    from lictor.cli.commands.init.directory import Directory
    from lictor.cli.commands.init.plan import CA_KEY

    directory = Directory(path)
    if (inventory := directory.inventory()) is None:
        raise Failure(f"Error: {path} has no cluster")
    proposal = proposal_of(directory, inventory)
    if needs_key and not proposal.root_key:
        raise Failure(f"Error: {path / CA_KEY} is missing; put it back, or add -lost-ca-key")
    secrets = [*management_secrets(inventory, ""), *filter(None, [agent.settings.read_token()])]
    access = Access(directory, inventory)
    return access.client(*access.await_leader(secrets, timeout)), proposal
