"""Raising the first problem of a config entry as its error."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from typing import NoReturn

from lictor.registry.errors import Refused


def refuse(text: str) -> NoReturn:
    """Reject the entry with the error ``text``."""
    raise Refused(text)


def refuse_first(*problems: Iterator[str]) -> None:
    """Reject the entry with the first of ``problems``, if there is one."""
    for text in chain(*problems):
        raise Refused(text)
