"""Hides the credentials in definitions and URLs that the agent shows or logs. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final

HIDDEN: Final = "hidden"
"""The placeholder for a secret."""

_USER: Final = re.compile(
    r"^\s*+(?P<scheme>(?:[\w+.-]+:)?/+)?+"
    r"(?:[^/?#]*@"
    r"|[^/?#:\[]*:(?!\d*(?:[/?#]|$)).*@)",  # a password in which "/", "?" or "#" is not escaped
    re.DOTALL,
)
_BEFORE_PARAMETERS: Final = re.compile(r"(?=[?#])")
_PARAMETER: Final = re.compile(r"(?P<name>[?#&](?:[^=&]*=(?=[^=&]))?)[^&]+")
"""A parameter without a value has no name, since it may be a bare key."""
_PROGRAM: Final = re.compile(r"[^\s=]*")
"""A first word that is neither a whole command line nor a variable."""
_ORIGIN: Final = re.compile(r"(?:(?:[\w+.-]+:)?/+)?[^/?#]*")


def shown_url(url: str) -> str:
    """``url`` without its user and password, and without the values of its query and fragment."""
    url = _USER.sub(rf"\g<scheme>{HIDDEN}@", url, count=1)
    start, *parameters = _BEFORE_PARAMETERS.split(url, maxsplit=1)
    return start + _PARAMETER.sub(rf"\g<name>{HIDDEN}", "".join(parameters))


def shown_webhook(url: str) -> str:
    """The scheme and host of ``url``. The path of a webhook is often its only credential."""
    origin = _ORIGIN.match(shown_url(url))
    assert origin is not None  # it matches the empty text
    return origin[0]


def shown_command(words: Any) -> Any:
    """A command without its arguments."""
    if isinstance(words, list | tuple):
        program = words[0] if _PROGRAM.fullmatch(str(words[0])) else HIDDEN
        return [program, *[HIDDEN] * (len(words) - 1)]
    return HIDDEN


def without_secrets(definition: Any) -> Any:
    """A service, check or watch, or a part of one, with whatever may be a credential hidden."""
    if isinstance(definition, list | tuple):
        return [without_secrets(each) for each in definition]
    if not isinstance(definition, dict):
        return definition
    return {
        key: _SHOWN.get(key.lower(), without_secrets)(value) if value else value
        for key, value in definition.items()
    }


def shown_entry(entry: dict[str, Any]) -> dict[str, Any]:
    """The kind and the name of a config entry. Reading the rest takes other permissions."""
    return {
        key: value if key.lower() in {"kind", "name"} else HIDDEN for key, value in entry.items()
    }


def _hidden(_: Any) -> str:
    return HIDDEN


def _names(values: Any) -> Any:
    return dict.fromkeys(values, HIDDEN) if isinstance(values, dict) else HIDDEN


def _http_handler(settings: Any) -> Any:
    if isinstance(settings, list | tuple):
        return [_http_handler(each) for each in settings]
    if not isinstance(settings, dict):
        return HIDDEN
    urls = {key: shown_webhook(str(url)) for key, url in settings.items() if key.lower() == "path"}
    return without_secrets(settings) | urls


_SHOWN: Final[dict[str, Callable[[Any], Any]]] = {
    "token": _hidden,
    "header": _hidden,
    "body": _hidden,
    "handler": _hidden,
    "args": shown_command,
    "scriptargs": shown_command,
    "http": lambda url: shown_url(str(url)),
    "http_handler_config": _http_handler,
    "config": _names,  # of a proxy or an upstream; Envoy's JSON may hold a tracing key
    "meta": lambda meta: meta,  # public, whatever its keys are called
}
"""How the value of each key is shown, by the key in lower case."""
