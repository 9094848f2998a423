"""What the validators of several kinds share: limits, and raising the first problem."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final, NoReturn

from lictor.registry.errors import Refused

MAX_PORT: Final = 65535
MAX_UINT32: Final = 2**32 - 1
MAX_HEADERS_KB: Final = 8192
"""Envoy's limit."""


class Nameless(Refused):
    """The entry has no name, so the permission to write it cannot be decided by its name."""

    def __init__(self) -> None:
        super().__init__("the config entry needs a Name")


class Misnamed(Refused):
    """A kind with one entry for all services was given another name, such as a service's."""

    def __init__(self, kind: str, only: str) -> None:
        super().__init__(f'the only {kind} entry is "{only}"; use service-defaults for one service')


class WildcardDefaults(Refused):
    """A ``service-defaults`` entry is named ``*``, and so would apply to no service."""

    def __init__(self) -> None:
        super().__init__(
            'service-defaults cannot have the Name "*"; use proxy-defaults for all services'
        )


def refuse(text: str) -> NoReturn:
    """Reject the entry with the error ``text``."""
    raise Refused(text)


def refuse_first(*problems: Iterator[str]) -> None:
    """Reject the entry with the first of ``problems``, if there is one."""
    for text in chain(*problems):
        raise Refused(text)


def below(where: str, problems: Iterable[str]) -> Iterator[str]:
    """``problems``, as those of the field ``where``."""
    return (f"{where}.{problem}" for problem in problems)
