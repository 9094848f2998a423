"""The variables that give a child process our access to the agent."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from lictor.client.http.settings import PREFIXES, SWITCHES, VARIABLES, ConnectionSettings

SECRET_VARIABLES: Final = frozenset(
    prefix + VARIABLES[field]
    for prefix in PREFIXES
    for field in ("token", "token_file", "basic_auth")
)
"""The ``run`` process starts without them, so no child inherits them."""


def agent_variables(settings: ConnectionSettings) -> dict[str, str]:
    """``settings`` as variables. A token in a file is passed as the file, which can be replaced."""
    values = {name: getattr(settings, field) for field, name in VARIABLES.items()}
    if settings.token_file:
        values |= {"HTTP_TOKEN": "", "HTTP_TOKEN_FILE": str(Path(settings.token_file).absolute())}
    for field, name in SWITCHES.items():
        if (value := getattr(settings, field)) != getattr(ConnectionSettings(), field):
            values[name] = str(value).lower()
    return {prefix + name: text for prefix in PREFIXES for name, text in values.items() if text}
