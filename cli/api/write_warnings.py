"""Prints the warnings in the agent's response to a write, such as that of a config entry."""

import json

from lictor.client.core.response import Response
from lictor.process.terminal import echo


def echo_warnings(label: str, response: Response) -> None:
    """Print the warnings that came with a write; ``label`` names the entry."""
    for each in json.loads(response.headers.get("x-lictor-warnings") or "[]"):
        text = each if each.startswith((f"{label}:", f"{label} ")) else f"{label}: {each}"
        echo(f"Warning: {text}", err=True)
