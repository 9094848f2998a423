"""``lictor version``."""

from __future__ import annotations

import lictor
from lictor import phrases
from lictor.cli.console.formats import format_flag
from lictor.cli.console.program_name import is_called_as_consul
from lictor.process.errors import Failure
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_data
from lictor.registry.model.server_tags import COMPATIBLE_VERSION

from .base import command

PROTOCOL_DEFAULT = 2
PROTOCOL_MIN = 2
PROTOCOL_MAX = 3
"""Versions of the gossip protocol. Source: ``/v1/agent/self``, and Serf's member tags."""


@command("version")
@format_flag
def version(format: str) -> None:
    """Prints the version of this program and of the gossip protocol it speaks.

    In JSON, Version is the Consul version that an agent reports, because programs
    choose features by it, and LictorVersion is this program's. Through a link named
    consul, the text also begins with the reported version.

    $ lictor version -format=json
    """
    if format == "json":
        protocols = {"Default": PROTOCOL_DEFAULT, "Min": PROTOCOL_MIN, "Max": PROTOCOL_MAX}
        shown = {
            "Version": COMPATIBLE_VERSION,
            "Revision": "",
            "Prerelease": "",
            "RPC": protocols,
            "LictorVersion": lictor.__version__,
        }
        echo_data(to_json(shown, indent=3))
        return
    if format != "pretty":
        raise Failure(f'Error: -format takes pretty or json, not "{format}"')
    if is_called_as_consul():
        head = [
            phrases.VERSION_PREFIX + COMPATIBLE_VERSION,
            f"Revision lictor-{lictor.__version__}",
        ]
    else:
        head = [f"Lictor v{lictor.__version__}"]
    echo(  # in one write, since `head -1` closes the pipe after the first
        *head,
        phrases.PROTOCOL_RANGE.format(
            default=PROTOCOL_DEFAULT, low=PROTOCOL_MIN, high=PROTOCOL_MAX
        ),
        "",
    )
