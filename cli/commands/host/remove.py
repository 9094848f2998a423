"""``lictor host remove``."""

from __future__ import annotations

from functools import partial
from typing import Final

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command
from lictor.cli.commands.operator import mesh_root
from lictor.cli.console.flags import BOOL, TEXT, flag
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.errors import NotFound
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_block, echo_data
from lictor.registry.model.operator.hosts import HostRemoval
from lictor.shell import command_line

MESH_NOTE: Final = f"""
Its proxies close when its agent learns of the removal. But its mesh certificates
stay valid until they expire, or until the mesh root is rotated. So if its agent
is stopped or cut off, run `{mesh_root.CLOSING_COMMAND}`.
"""

CLIENT_ADVICE: Final = """\
It knew the gossip key, and the tokens of the programs that used its agent.{invitation}
If the host or its disk may be in other hands, replace those tokens, and run:
"""

GROUP_NOTE: Final = "\nWith its group's invitation, it can enroll again under another name."

SERVER_ADVICE: Final = """\
It knew the gossip key, the keys of both CAs, and all tokens and data.
If the host or its disk may be in other hands:

1. Close the ports of all agents, in every datacenter, to all but trusted hosts.
   Until step 3 is done, its management and replication tokens read each new secret.
2. Delete the hosts, tokens and auth methods that you do not know, and replace
   the tokens that you created.
3. Run these commands. The one for agent-ca also replaces the replication tokens.
"""


@command(
    "remove",
    http=Http.CLIENT,
    usage="[options] NAME",
    max_args=1,
    summary="Remove a host, and refuse it",
)
@flag("-datacenter", TEXT, "The host's datacenter; by default the agent's.", default="")
@flag("-force", BOOL, "Remove a server even if its datacenter does not answer.")
@flag("-rotate-mesh-root", BOOL, "Then rotate the mesh root, and close all open mesh connections.")
@format_flag
def remove(
    agent: HTTPClient,
    args: tuple[str, ...],
    *,
    datacenter: str,
    force: bool,
    rotate_mesh_root: bool,
    format: str,
) -> None:
    """Ends a host's connections, vote and tokens, and refuses its key from now on.

    It needs no access to the host. A server that the quorum needs stays.
    The host's mesh certificates stay valid until the mesh root is rotated.

    $ lictor host remove web-1
    $ lictor host remove -rotate-mesh-root web-2
    """
    as_json = wants_json(format)
    if not args or not args[0]:
        raise Failure("Error: give the name of a host that `lictor host list` shows")
    query = {"host-dc": datacenter} if datacenter else {}
    if force:
        query["force"] = ""
    with error_prefix("Error removing the host"):
        try:
            answer = agent.delete(f"/v1/lictor/host/{args[0]}", query)
        except NotFound as error:
            if not rotate_mesh_root:
                raise
            raise Failure(  # a mistyped name must not close every connection
                f"Error removing the host: {error}",
                "The mesh root was not rotated. If you have already removed this host, run",
                f"`{mesh_root.CLOSING_COMMAND}`.",
            ) from error
        removal = answer.decode(HostRemoval)
    if as_json:
        echo_data(to_json(answer.value()))
    else:
        _describe(removal, is_rotating=rotate_mesh_root)
    if rotate_mesh_root:
        report = partial(echo, err=as_json)
        report(
            "",
            "Rotating the mesh root. The host's mesh certificates are valid until that ends.",
            "All open mesh connections then close, since the host's cannot be told from others.",
            f"If it stops early, run `{mesh_root.CLOSING_COMMAND}`.",
        )
        mesh_root.rotate_mesh_root(agent, closes=True, report=report)


def _describe(removal: HostRemoval, *, is_rotating: bool) -> None:
    host = f"{'server' if removal.server else 'client'} {removal.name} of {removal.datacenter}"
    echo(f"Removed the {host}" if removal.removed else f"The {host} was already removed")
    echo("")
    commands = [command_line("    lictor host withdraw {}", each) for each in removal.invitations]
    for name in removal.known_secrets:
        is_root = name == "mesh-root"
        rotate = command_line("lictor operator rotate {}", name)
        line = mesh_root.CLOSING_COMMAND if is_root else rotate
        commands.append(f"    {line}")
    advice = SERVER_ADVICE if removal.server else CLIENT_ADVICE
    note = GROUP_NOTE if removal.invitations else ""
    echo_block(advice.format(invitation=note))
    echo(*commands)
    if not is_rotating:
        echo_block(MESH_NOTE, end="")
