"""Questions about keys."""

from __future__ import annotations

from .base import Question


class ReadKey(Question, frozen=True, tag="ReadKey"):
    """One key. Value: ``KVEntry`` or ``None``."""

    key: str


class ListKeys(Question, frozen=True, tag="ListKeys"):
    """Every key below a prefix, ascending. Value: a list of ``KVEntry``."""

    prefix: str
    after: str = ""
    """Only keys after this one."""
    limit: int = 0
    """The maximum after ACL and expression filtering; 0 for all."""


class NameKeys(Question, frozen=True, tag="NameKeys"):
    """Key names below a prefix, cut after the first separator. Value: a list of strings."""

    prefix: str
    separator: str = ""
    after: str = ""
    limit: int = 0
    """``after`` and ``limit`` are as in :class:`ListKeys`, applied to names."""


class SearchKeys(Question, frozen=True, tag="SearchKeys"):
    """Keys below a prefix whose rest or value contains ``text``, in any case.

    Value: a ``KeySearch``.
    """

    prefix: str
    text: str
    start: str = ""
    """The first key to look at: the ``next`` of the answer before."""


class ListLocks(Question, frozen=True, tag="ListLocks"):
    """The locked keys below a prefix. Value: a ``KeyLocks``."""

    prefix: str = ""
    separator: str = ""
    """If set, only the keys that have none after the prefix."""
    session: str = ""
    """If set, only the keys of this session."""
    node: str = ""
    """If set, only the keys of this node's sessions."""
