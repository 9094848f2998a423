"""``lictor host``: the group of its subcommands."""

from __future__ import annotations

from lictor.cli.commands.base import Group

from .adopt import adopt
from .invitations import invite, list_invitations, withdraw
from .listing import list_hosts, show_ca
from .remove import remove

host = Group(
    "host",
    help="""
    Manages the hosts that the cluster admits. A new host needs only an
    invitation, and its certificate then renews itself.

    $ lictor host invite > invitation
    $ lictor agent -enroll-file=invitation -data-dir=/var/lib/lictor
    $ lictor host list
    """,
)

host.add_command(adopt)
host.add_command(invite)
host.add_command(list_invitations)
host.add_command(withdraw)
host.add_command(list_hosts)
host.add_command(remove)
host.add_command(show_ca)
