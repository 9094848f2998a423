"""Empty non-terminals that come from the catalog: ``com.node.consul`` for a node ``a.com``.

NXDOMAIN would deny the names below them too. Source: RFC 8020, section 2.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from lictor.registry.model.questions.base import Question
from lictor.registry.model.questions.catalog import ListNodes, NameServices
from lictor.registry.model.questions.prepared_queries import ListQueries
from lictor.registry.queries.answer import Answer


def parents(names: Iterable[str]) -> Iterator[str]:
    """What follows each dot of each of ``names``, lower-cased."""
    for name in names:
        rest = name.lower()
        while rest := rest.partition(".")[2]:
            yield rest


_NAMES: Final[dict[type[Question], Callable[[Any], Iterable[str]]]] = {
    ListNodes: lambda nodes: parents([node.name for node in nodes if "." in node.name]),
    ListQueries: lambda queries: parents(query.name for query in queries),
    NameServices: lambda names: (f"_{tag.lower()}" for tags in names.values() for tag in tags),
}
"""For each listing, the subjects that it makes non-terminals. A tag is one in RFC 2782 names."""


class NonTerminals:
    """Indexes the last answer to each listing, so that a missing name costs no scan."""

    def __init__(self) -> None:
        self._indexes: dict[type[Question], tuple[Answer, frozenset[str]]] = {}

    def of(self, question: Question, answer: Answer) -> frozenset[str]:
        """The non-terminals in ``answer``, the answer to the listing ``question``."""
        kind = type(question)
        known = self._indexes.get(kind)
        if known is None or known[0] is not answer:
            known = self._indexes[kind] = answer, frozenset(_NAMES[kind](answer.value))
        return known[1]
