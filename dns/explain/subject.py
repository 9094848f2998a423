"""What a question is about: its lookup, and the other names that its author may have meant."""

from __future__ import annotations

from typing import Final

import msgspec

from lictor.dns import zone as zones
from lictor.dns.codec.names import Name, labels, texts

MAX_PARTS: Final = 8
"""Labels of a name with dots that is looked for in the catalog. Each costs one read."""


class Subject(msgspec.Struct, frozen=True):
    """The service, node or prepared query in a domain name."""

    lookup: zones.Lookup
    typed: tuple[str, ...] = ()
    """The names that the labels before the kind can stand for, unescaped and in their own case."""

    @classmethod
    def of(cls, name: Name, qtype: int, zone: zones.Zone) -> Subject:
        """The subject of a question."""
        parsed = texts(name)
        lookup = zones.parse(parsed, qtype, zone)
        parts = [
            label.decode(errors="replace")
            for label in labels(name)[: zones.subject_length(parsed, zone)]
        ]
        found = []
        if len(parts) > 1 and parts[0].startswith("_") and parts[-1].startswith("_"):  # RFC 2782
            found.append(".".join(parts[:-1])[1:])
        if isinstance(lookup, zones.NodeLookup | zones.QueryLookup):
            found.append(".".join(parts))
        else:
            found += (".".join(parts[at:]) for at in range(len(parts))[-MAX_PARTS:])
        return cls(lookup, tuple(found))

    @property
    def unusable_names(self) -> list[str]:
        """The names that the lookup does not find, because of a dot or an escaped character."""
        name = getattr(self.lookup, "name", "")
        is_rfc_2782 = bool(self.typed) and self.typed[0].lower() == name != self.typed[-1].lower()
        return [] if is_rfc_2782 else [each for each in self.typed if each.lower() != name]

    def spellings(self, name: str) -> set[str]:
        """``name`` in lower case, and as the question has it."""
        lower = name.lower()
        return {lower, *(each for each in self.typed if each.lower() == lower)}
