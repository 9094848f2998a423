"""``lictor operator rotate``: replaces the secrets that a cluster shares."""

from __future__ import annotations

from lictor.cli.commands.base import Group

rotate = Group(
    "rotate",
    summary="Replace a secret of the cluster",
    help="""
    Replaces a secret in all datacenters, while the cluster keeps serving. You
    can interrupt each command, and run it again to continue.

    $ lictor operator rotate gossip-key
    $ lictor operator rotate agent-ca
    """,
)
