"""Prints the warnings in the agent's response to a write, such as that of a config entry."""

import json
from collections.abc import Container

from lictor.client.core.response import Response
from lictor.process.terminal import echo


def labelled(label: str, text: str) -> str:
    """``text``, beginning with the ``label`` of what it is about."""
    has_label = text.lower().startswith((f"{label.lower()}:", f"{label.lower()} "))
    return text if has_label else f"{label}: {text}"


def echo_warnings(label: str, response: Response, shown: Container[str] = ()) -> None:
    """Print the warnings of a write of ``label``, but not those that were ``shown`` before it."""
    for text in json.loads(response.headers.get("x-lictor-warnings") or "[]"):
        if text not in shown:
            echo(f"Warning: {labelled(label, text)}", err=True)
