"""``lictor host invite``, ``invitations`` and ``withdraw``."""

from __future__ import annotations

from operator import attrgetter
from time import time  # noqa: TID251 - a command has no Runtime
from typing import Any, Final

import msgspec

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import command
from lictor.cli.console.columns import columns
from lictor.cli.console.flags import BOOL, INT, TEXT, flag, text_named
from lictor.cli.console.formats import format_flag, read_text, wants_json
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_block, echo_data
from lictor.registry.compat.timestamps import rfc3339
from lictor.registry.hosts import invitation_text
from lictor.registry.model.host_api import InvitationInfo, InvitationRequest, NewInvitation
from lictor.registry.model.hosts import INVITATION_ID

INVITATIONS: Final = "/v1/lictor/invitations"
_DURATION: Final = text_named("duration")


@command("invite", http=Http.CLIENT, summary="Make an invitation for a new host or a group")
@flag("-server", BOOL, "Invite a server. It will get all data and secrets of the cluster.")
@flag("-name", TEXT, "The only node name to admit; by default any that is free.", default="")
@flag("-name-prefix", TEXT, "Invite a group: many hosts whose names begin with this.", default="")
@flag(
    "-ttl", _DURATION, "For how long it can be used: 1h by default, 720h for a group.", default=""
)
@flag("-service", TEXT, "A service that the host may register and run. Repeatable.", multiple=True)
@flag("-max-hosts", INT, "How many hosts a group may have at a time; 1000 by default.", default=0)
@flag(
    "-remove-after",
    _DURATION,
    "Remove a client agent that is gone for this long: 72h by default in a group, 0 for never.",
    default="",
)
@flag("-datacenter", TEXT, "The new host's datacenter; by default the agent's.", default="")
@flag("-bootstrap-expect", INT, "How many servers start a new datacenter.", default=0)
@flag(
    "-address",
    TEXT,
    "The host:port of a server port to enroll at; by default the live servers. Repeatable.",
    multiple=True,
)
@format_flag
def invite(
    agent: HTTPClient,
    address: list[str],
    service: list[str],
    format: str,
    **fields: Any,
) -> None:
    """Prints an invitation, which is a secret and is shown only once.

    With it, a new host finds the servers, verifies them, and gets its certificate
    and tokens.

    $ lictor host invite -name=db-1 -service=postgres > invitation
    $ lictor host invite -name-prefix=web- -ttl=2160h > invitation

    On the new host, with systemd or without:

    $ lictor install -enroll-file=invitation
    $ lictor agent -enroll-file=invitation -data-dir=/var/lib/lictor
    """
    as_json = wants_json(format)
    body = msgspec.to_builtins(
        InvitationRequest(addresses=tuple(address), services=tuple(service), **fields)
    )
    with error_prefix("Error making the invitation"):
        answer = agent.request("POST", INVITATIONS, body=body)
        made = answer.decode(NewInvitation)
    if as_json:
        echo_data(to_json(answer.value()))
        return
    echo(made.secret)
    until = rfc3339(made.expires_at)
    echo(f"Invitation {made.id} admits {_whom(made)} to {made.datacenter} until {until}.", err=True)
    if made.services:
        echo(f"It allows these services: {', '.join(made.services)}.", err=True)


def _whom(invitation: InvitationInfo) -> str:
    role = "server" if invitation.server else "client agent"
    if invitation.name_prefix:
        return f"{role}s named {invitation.name_prefix}*"
    return f"the {role} {invitation.name}" if invitation.name else f"one {role}"


@command("invitations", http=Http.SERVER, summary="List the invitations")
@format_flag
def list_invitations(agent: HTTPClient, format: str) -> None:
    """Lists the invitations, without their secrets.

    Each stays in the list for a week after it has expired.

    $ lictor host invitations
    """
    as_json = wants_json(format)
    with error_prefix("Error listing the invitations"):
        answer = agent.get(INVITATIONS)
        found = sorted(answer.decode(list[InvitationInfo]), key=attrgetter("expires_at"))
    if as_json:
        echo_data(to_json(answer.value()))
        return
    head = ("ID", "Datacenter", "Role", "Name", "Hosts", "Expires", "State")
    echo_block(columns([head, *map(_row, found)]))


def _row(invitation: InvitationInfo) -> tuple[str, ...]:
    return (
        invitation.id,
        invitation.datacenter,
        "server" if invitation.server else "client",
        invitation.used_by or invitation.name or f"{invitation.name_prefix}*",
        f"{invitation.hosts}/{invitation.max_hosts}",
        rfc3339(invitation.expires_at),
        _state(invitation),
    )


def _state(invitation: InvitationInfo) -> str:
    if invitation.used_by:
        return "used"
    if invitation.expires_at <= time():
        return "expired"
    return "full" if invitation.hosts >= invitation.max_hosts else "open"


@command(
    "withdraw", usage="[options] ID", max_args=1, http=Http.CLIENT, summary="Withdraw an invitation"
)
@format_flag
def withdraw(agent: HTTPClient, args: tuple[str, ...], format: str) -> None:
    """Withdraws an invitation, so that no further host can use it.

    Give its ID, or @FILE for a file that has the invitation. The hosts that have
    enrolled with it stay.

    $ lictor host withdraw 5f1c0e7a9b3d2c48
    $ lictor host withdraw @invitation
    """
    as_json = wants_json(format)
    id_ = _id_in(read_text(args[0]).strip() if args else "")
    with error_prefix("Error withdrawing the invitation"):
        agent.delete(f"{INVITATIONS}/{id_}")
    if as_json:
        echo_data(to_json({"ID": id_}))
    else:
        echo(f"Withdrew the invitation {id_}")


def _id_in(text: str) -> str:
    """Only an ID may go into the URL, which proxies log."""
    if invitation_text.PREFIX in text:
        try:
            text = invitation_text.decode(text).id
        except ValueError as error:
            raise Failure(f"Error: {error}") from error
    if not INVITATION_ID.fullmatch(text):
        raise Failure("Error: give an ID that `lictor host invitations` lists, or @FILE")
    return text
