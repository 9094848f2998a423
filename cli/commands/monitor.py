"""``lictor monitor``."""

from __future__ import annotations

import codecs
from typing import Final

from lictor.cli.api.settings import Http
from lictor.cli.console.flags import BOOL, TEXT, flag
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import error_prefix
from lictor.process.signals import until_interrupted
from lictor.process.terminal import echo, echo_block

from .base import command

CHUNK_BYTES: Final = 64 << 10


@command("monitor", http=Http.CLIENT)
@flag("-log-level", TEXT, "The least severe level to show.", default="INFO")
@flag("-log-json", BOOL, "Print one JSON object per line.")
def monitor(agent: HTTPClient, log_level: str, log_json: bool) -> None:
    """Streams the agent's log until interrupted.

    The level applies to this stream only; the agent's own log level is unchanged.

    $ lictor monitor -log-level=debug
    """
    query = {"loglevel": log_level, "logjson": "true" if log_json else None}
    decoder = codecs.getincrementaldecoder("utf-8")("backslashreplace")
    with until_interrupted(), error_prefix("Error opening the agent's log"):
        token = None
        while token != (token := agent.credentials.token()):  # a revoked token ends the stream
            with agent.open("GET", "/v1/agent/monitor", query, timeout=None) as stream:
                while chunk := stream.read1(CHUNK_BYTES):
                    echo_block(decoder.decode(chunk), end="")
        echo("")
        echo(
            "The log stream has ended. The agent has stopped,",
            "or the token has lost the permission agent:read.",
        )
