"""Who depends on which topic, including the topics of key prefixes."""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Collection, Iterable, Iterator

from lictor.registry.state.table import Topic


class TopicIndex[T]:
    """The dependents of each topic, in the order in which they were added."""

    def __init__(self) -> None:
        self.dependents: dict[Topic, dict[T, None]] = {}
        self._prefix_lengths: dict[object, Counter[int]] = {}
        """By table, the lengths of the prefixes that have a dependent."""

    def add(self, dependent: T, topics: Iterable[Topic]) -> None:
        """Make ``dependent`` depend on ``topics``."""
        for topic in topics:
            if (known := self.dependents.get(topic)) is None:
                known = self.dependents[topic] = {}
                if _is_prefix(topic):
                    self._prefix_lengths.setdefault(topic[0], Counter())[len(str(topic[2]))] += 1
            known[dependent] = None

    def remove(self, dependent: T, topics: Iterable[Topic]) -> None:
        """Undo :meth:`add`."""
        for topic in topics:
            known = self.dependents[topic]
            del known[dependent]
            if not known:
                del self.dependents[topic]
                if _is_prefix(topic):
                    self._forget_prefix(topic[0], len(str(topic[2])))

    def _forget_prefix(self, table: object, length: int) -> None:
        lengths = self._prefix_lengths[table]
        lengths[length] -= 1
        if not lengths[length]:
            del lengths[length]
        if not lengths:
            del self._prefix_lengths[table]

    def touched(self, topics: set[Topic]) -> list[T]:
        """The dependents of ``topics`` and of the prefixes of their keys, each once."""
        found: dict[T, None] = {}
        for topic in self.dependents.keys() & topics:
            found |= self.dependents[topic]
        if self._prefix_lengths:
            for prefix in {prefix for prefix, _ in self.prefixes(topics)}:
                found |= self.dependents[prefix]
        return list(found)

    def prefixes(self, topics: Collection[Topic]) -> Iterator[tuple[Topic, str]]:
        """Each key in ``topics`` with each of its prefixes that has a dependent."""
        for table, lengths in self._prefix_lengths.items():
            if (table,) not in topics:  # a change of a key also touches its table
                continue
            for topic in topics:
                if len(topic) == 3 and topic[0] == table and topic[1] == "key":
                    key = str(topic[2])
                    for length in lengths:
                        prefix = (table, "prefix", key[:length])
                        if length <= len(key) and prefix in self.dependents:
                            yield prefix, key

    def touched_by_keys(self, table: str, keys: list[str]) -> list[T]:
        """:meth:`touched` for very many ``keys``, ascending, at the cost of the topics here."""
        found: dict[T, None] = {}
        for topic, known in self.dependents.items():
            if topic[0] == table and len(topic) == 3:
                name = str(topic[2])
                at = bisect_left(keys, name)
                if at < len(keys) and (
                    keys[at].startswith(name) if topic[1] == "prefix" else keys[at] == name
                ):
                    found |= known
        return list(found)


def _is_prefix(topic: Topic) -> bool:
    return len(topic) == 3 and topic[1] == "prefix"
