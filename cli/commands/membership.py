"""``lictor join``, ``leave``, ``force-leave`` and ``reload``."""

from __future__ import annotations

from lictor import phrases
from lictor.cli.api.settings import Http
from lictor.cli.api.write_warnings import echo_warnings
from lictor.cli.console.flags import BOOL, MANY, flag
from lictor.client.errors import AgentError
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, UsageError, error_prefix
from lictor.process.terminal import echo, echo_error

from .base import command


@command("join", usage="[options] ADDRESS...", max_args=MANY, http=Http.CLIENT)
@flag("-wan", BOOL, "Join the servers of another datacenter instead.")
def join(agent: HTTPClient, args: tuple[str, ...], wan: bool) -> None:
    """Joins the agent to a cluster, given the addresses of one or more members.

    One reachable member is enough.

    $ lictor join 10.0.0.1 10.0.0.2
    """
    if not args:
        raise UsageError("Error: ADDRESS is required: that of any member of the cluster")
    joined = 0
    for address in args:
        try:
            agent.put(f"/v1/agent/join/{address}", {"wan": "1" if wan else None})
            joined += 1
        except AgentError as error:
            echo_error(f"Error joining {address}: {error}")
    if not joined:
        raise Failure("Error: none of the addresses could be joined.")
    echo(f"{phrases.JOINED} {joined} nodes.")


@command("leave", http=Http.CLIENT)
def leave(agent: HTTPClient) -> None:
    """Gracefully leaves the cluster and stops the agent. It is marked left, not failed.

    To remove another member, use force-leave.

    $ lictor leave
    """
    with error_prefix("Error leaving"):
        agent.put("/v1/agent/leave")
    echo("Graceful leave complete")


@command("force-leave", usage="[options] NAME", max_args=1, http=Http.CLIENT)
@flag("-prune", BOOL, "Remove the member from the member list entirely.")
@flag("-wan", BOOL, "Look for the member in the WAN pool.")
def force_leave(agent: HTTPClient, args: tuple[str, ...], prune: bool, wan: bool) -> None:
    """Marks a failed member as left.

    Use it for a member that will never return; a live member soon rejoins.

    $ lictor force-leave web-3
    """
    if len(args) != 1:
        raise UsageError("Error: expected one argument, the member's NAME")
    query = {"prune": "1" if prune else None, "wan": "1" if wan else None}
    with error_prefix("Error marking the member as left"):
        agent.put(f"/v1/agent/force-leave/{args[0]}", query)


@command("reload", http=Http.CLIENT)
def reload(agent: HTTPClient) -> None:
    """Reloads the agent's configuration files.

    If they cannot be loaded, the old configuration stays in effect. A warning
    names each service of the files that the servers refuse, and each changed
    setting that needs a restart.

    $ lictor reload
    """
    with error_prefix("Error reloading"):
        echo_warnings("reload", agent.put("/v1/agent/reload"))
    echo("Configuration reload triggered")
