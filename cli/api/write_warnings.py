"""Prints the warnings in the agent's response to the write of a config entry."""

import json

from lictor.client.core.response import Response
from lictor.process.terminal import echo


def echo_warnings(label: str, response: Response) -> None:
    """``label`` names the entry. An older agent sends no warnings."""
    for each in json.loads(response.headers.get("x-lictor-warnings") or "[]"):
        echo(f"Warning: {label}: {each}", err=True)
