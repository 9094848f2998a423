"""Reads the ``state.bin`` of a Consul snapshot into a state and a list of losses.

It is MessagePack: a header, then for each record a type number and the record.

Invariants
    I1  A record is imported whole, is bookkeeping, or has a loss.
    I2  A record of an unknown type may have restricted access.

Source: snapshots that Consul 1.8.7 and 1.9.0 saved; for later releases, their record types.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

import msgpack
import msgspec

from lictor.registry.compat.url import quoted
from lictor.registry.model.acl import Bootstrap
from lictor.registry.model.records import AutopilotSettings
from lictor.registry.snapshots.losses import Loss
from lictor.registry.state.imported_version import record_version
from lictor.registry.state.store import State

from .acl import ACLImporter
from .ca import CAImporter
from .catalog import CatalogImporter
from .config_entries import ConfigEntryImporter
from .fields import Raw, fit, incomplete, left_out, text, texts
from .intentions import IntentionImporter
from .kv import KVImporter
from .not_built import NOT_BUILT
from .wildcards import record_rule

MAX_RECORD: Final = 64 * 1024 * 1024
"""The size limit of one record in bytes."""

_BOOKKEEPING: Final = frozenset({5, 21, 29, 30, 31, 33, 34, 41, 44})
"""Tombstones, the leaf index, unfinished chunked writes, federation states, system metadata, free
virtual IPs, service names by kind, log checkpoints and usage reports."""

_FIRST_ENTERPRISE_TYPE: Final = 64


class Reader:
    """Fills an empty ``state`` from the stream of a Consul ``state.bin``."""

    def __init__(self, state: State) -> None:
        self.state = state
        self.losses: list[Loss] = []
        """Complete after :meth:`finish`."""
        self._unpacker = msgpack.Unpacker(
            raw=True, strict_map_key=False, max_buffer_size=MAX_RECORD
        )
        self._has_head = False
        self._kind: int | None = None
        self._record: object = None
        """The one that is being imported."""
        self._skipped: Counter[int] = Counter()
        losses = self.losses
        acl, catalog = ACLImporter(state, losses), CatalogImporter(state, losses)
        kv, intentions = KVImporter(state, losses), IntentionImporter(state, losses)
        entries = ConfigEntryImporter(state, losses, intentions.entry)
        self._ca = CAImporter(state, losses)
        self._importers: dict[int, Callable[[Any], None]] = {
            0: catalog.registration,
            2: kv.key,
            3: kv.session,
            6: catalog.coordinates,
            7: kv.query,
            9: self._autopilot,
            12: intentions.legacy,
            13: self._ca.root,
            14: self._ca.provider_state,
            15: self._ca.configuration,
            16: self._index,
            17: acl.token,
            19: acl.policy,
            22: entries.entry,
            23: acl.role,
            25: acl.binding_rule,
            27: acl.auth_method,
            32: catalog.virtual_ip,
            **dict.fromkeys(NOT_BUILT, self._not_built),
        }
        self._finishers = (
            entries.finish,
            intentions.finish,
            catalog.finish,
            acl.finish,
            self._ca.finish,
        )

    def divert(self, takers: dict[int, Callable[[Any], None]]) -> None:
        """Import nothing, and hand the records of these types to ``takers``."""
        self._importers = takers

    def feed(self, chunk: bytes) -> None:
        """Consume the next bytes.

        Raises:
            ValueError: they are not in Consul's format.
        """
        with self._reading(), suppress(msgpack.OutOfData):
            self._unpacker.feed(chunk)
            while True:
                self._take()

    def finish(self) -> State:
        """Return the state after the last chunk.

        Raises:
            ValueError: the stream is truncated, or a record is malformed.
        """
        if not self._has_head or self._kind is not None:
            raise ValueError("the snapshot ends early")
        with self._reading():
            for finish in self._finishers:
                finish()
            record_version(self.state)
            record_rule(self.state)
            for table in self.state.tables:
                table.index = max(map(table.modified, table.rows.values()), default=table.index)
                self.state.index = max(self.state.index, table.index)
        self.losses.extend(self.unknown_types(self._skipped))
        return self.state

    def unknown_types(self, counts: Counter[int]) -> Iterator[Loss]:
        """A loss for each unknown type among the ``counts`` of records by type (I2)."""
        for kind, count in counts.items():
            if kind in self._importers or kind in _BOOKKEEPING:
                continue
            source = "Consul Enterprise" if kind >= _FIRST_ENTERPRISE_TYPE else "a newer Consul"
            problem = f"it is from {source}, and the snapshot has {count} of it"
            yield Loss("unknown record type", str(kind), left_out([problem]), widens_access=True)

    @contextmanager
    def _reading(self) -> Iterator[None]:
        try:
            yield
        except msgpack.BufferFull as error:
            raise ValueError(f"a record has more than {MAX_RECORD} bytes") from error
        except (msgpack.FormatError, msgpack.StackError, RecursionError) as error:
            raise ValueError("invalid MessagePack") from error
        except (msgspec.ValidationError, KeyError, TypeError, AttributeError) as error:
            record = "a record" if self._kind is None else f"a record of kind {self._kind}"
            problem = f"it lacks the field {error}" if isinstance(error, KeyError) else error
            raise ValueError(f"{record} cannot be read{self._record_name}: {problem}") from error

    @property
    def _record_name(self) -> str:
        """The name of the record that is being imported, in parentheses; never an ID."""
        record = self._record if isinstance(self._record, dict) else {}
        names = (record.get(field) for field in (b"Node", b"Key", b"Name"))
        return next((f" ({quoted(text(it))})" for it in names if it and type(it) is bytes), "")

    def _take(self) -> None:
        """Consume the next value; raises ``OutOfData`` if it is incomplete."""
        unpacker, kind = self._unpacker, self._kind
        if not self._has_head:
            self.state.index = int(unpacker.unpack()[b"LastIndex"])
            self._has_head = True
        elif kind is None:
            number = unpacker.unpack()
            if not isinstance(number, int):
                raise ValueError("a record has no kind")
            self._kind = number % 256  # a single byte, not a MessagePack integer
        else:
            if kind in self._importers:
                self._record = unpacker.unpack()
                self._importers[kind](self._record)
                self._record = None
            else:
                unpacker.skip()  # it may have maps that Python cannot build
                self._skipped[kind] += 1
            self._kind = None

    def _not_built(self, raw: Any) -> None:
        assert self._kind is not None
        if (loss := NOT_BUILT[self._kind](raw)) is not None:
            self.losses.append(loss)

    def _autopilot(self, raw: Raw) -> None:
        fitted = fit(texts(raw), AutopilotSettings)
        if problems := fitted.foreign + fitted.unknown:
            self.losses.append(Loss("configuration", "autopilot", incomplete(problems)))
        self.state.autopilot.extend([msgspec.convert(fitted.fields, AutopilotSettings)])

    def _index(self, raw: Raw) -> None:
        """A table's index. Consul keeps two counters among them."""
        name, value = raw[b"Key"], int(raw[b"Value"])
        if name == b"acl-token-bootstrap":
            self.state.bootstrap.extend([Bootstrap(create_index=value, modify_index=value)])
        elif name == b"connect-ca-builtin-serial":
            self._ca.serial = value
