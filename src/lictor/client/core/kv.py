"""Keys and transactions."""

from __future__ import annotations

import re
from datetime import datetime
from typing import Any, Final, Self, TypeAlias

import msgspec

from lictor import phrases
from lictor.client.errors import PermissionDenied, Refused, TransactionFailed, parsing_response
from lictor.error_classifier import code_of_operation
from lictor.error_codes import DENIALS

from .api import API, Async, Sync, operation, watching
from .records import Entry
from .requests import Read, as_records, convert, get, optional, required, write
from .response import Response, decode
from .steps import Request, Steps

_UNROUTABLE: Final = re.compile(r"//|/\.\.?(/|$)|\n")

Moment: TypeAlias = int | datetime
"""An index, or a time with its zone."""
Entries: TypeAlias = list[Entry]
Names: TypeAlias = list[str]


def key_name(key: str) -> str:
    """``key`` without the leading slash, which no key has. Raises ValueError if it is empty."""
    return required(required(key, "key").removeprefix("/"), "key")


def key_path(key: str) -> str:
    """:func:`key_name` for a URL. Raises ValueError for one that an agent would not route."""
    name = key_name(key)
    if _UNROUTABLE.search(f"/{name}"):
        raise ValueError(f"a key cannot have '//', a line break, or '.' or '..' as a part: {key!r}")
    return name


def _prefix_path(prefix: str) -> str:
    return f"/v1/kv/{'' if prefix in {'', '/'} else key_path(prefix)}"


def get_at[T](read: Read[T], at: Moment | None) -> Steps[T]:
    """The result of ``read``, now or ``at`` a moment in the history."""
    if at is None:
        return (yield from get(read))
    query = {**(read.query or {}), "at": moment(at)}
    yield Request("GET", "/v1/lictor/history")  # Consul would ignore ?at, and answer for today
    return (yield from get(read._replace(query=query)))


def as_bytes(value: bytes | str) -> bytes:
    """``value`` as it is stored."""
    if isinstance(value, str):
        return value.encode()
    if not isinstance(value, bytes | bytearray | memoryview):
        raise TypeError(f"a value must be bytes or str, not {type(value).__name__}")
    return bytes(value)


def moment(at: Moment | None) -> str | None:
    """``at`` as a parameter. Raises ValueError for a time without a zone."""
    if not isinstance(at, datetime):
        return optional(at)
    if at.utcoffset() is None:
        raise ValueError("a time needs a time zone")
    return at.isoformat()


_entries = as_records(list[Entry])


def _entry(response: Response) -> Entry | None:
    return next(iter(_entries(response)), None)


def read_key(key: str) -> Read[Entry | None]:
    """The read of one key."""
    return Read(f"/v1/kv/{key_path(key)}", _entry, may_be_missing=True)


def read_prefix(prefix: str) -> Read[Entries]:
    """The read of the keys that begin with ``prefix``."""
    return Read(_prefix_path(prefix), _entries, {"recurse": ""}, may_be_missing=True)


def read_whole_prefix(prefix: str) -> Read[Entries]:
    """:func:`read_prefix`, which raises PermissionDenied if the agent says that it hid a key."""

    def parse(response: Response) -> Entries:
        if response.is_filtered:
            reason = f"the token may not read every key below {prefix}"
            raise PermissionDenied(403, f"{phrases.PERMISSION_DENIED}: {reason}")
        return _entries(response)

    return read_prefix(prefix)._replace(parse=parse)


class Op(msgspec.Struct, frozen=True, rename="pascal", omit_defaults=True):
    """An operation of :meth:`KV.transaction`. Make one with a class method."""

    verb: str
    key: str
    value: bytes = b""
    flags: int = 0
    index: int = 0
    session: str = ""

    @classmethod
    def get(cls, key: str) -> Self:
        """Read a key, which must exist."""
        return cls("get", key_name(key))

    @classmethod
    def put(cls, key: str, value: bytes | str, *, flags: int = 0, cas: int | None = None) -> Self:
        """Write a key; with ``cas``, it must have that modify index, or for 0 not exist."""
        return cls("set" if cas is None else "cas", key_path(key), as_bytes(value), flags, cas or 0)

    @classmethod
    def delete(cls, key: str, *, cas: int | None = None) -> Self:
        """Delete a key; with ``cas``, it must have that modify index."""
        return cls("delete" if cas is None else "delete-cas", key_name(key), index=cas or 0)

    @classmethod
    def delete_prefix(cls, prefix: str) -> Self:
        """Delete the keys that begin with ``prefix``, which must not be empty."""
        return cls("delete-tree", key_name(prefix))

    @classmethod
    def check_index(cls, key: str, index: int) -> Self:
        """Require that a key has the modify index ``index``."""
        return cls("check-index", key_name(key), index=index)

    @classmethod
    def check_missing(cls, key: str) -> Self:
        """Require that a key does not exist."""
        return cls("check-not-exists", key_name(key))

    @classmethod
    def check_session(cls, key: str, session: str) -> Self:
        """Require that ``session`` holds the lock on a key."""
        return cls("check-session", key_name(key), session=required(session, "session"))


def failed_operations(conflict: Refused) -> dict[int, str]:
    """The reasons in the 409 of a transaction, by the position of the operation."""
    with parsing_response():
        errors = decode(conflict.body.encode(), dict[str, Any])["Errors"]
        return {each["OpIndex"]: str(each["What"]) for each in errors}


class KV[Mode: (Sync, Async)](API[Mode]):
    """Keys. A prefix is any beginning of a key, so ``app`` also matches ``apple``."""

    @operation
    def get(self, key: str, *, at: Moment | None = None) -> Steps[Entry | None]:
        """Read a key, now or ``at`` a moment in the history; ``None`` if it does not exist."""
        return get_at(read_key(key), at)

    @operation
    def list(self, prefix: str = "", *, at: Moment | None = None) -> Steps[Entries]:
        """Read the keys below ``prefix`` that the token may read, in order."""
        return get_at(read_prefix(prefix), at)

    @operation
    def keys(self, prefix: str = "", *, separator: str = "") -> Steps[Names]:
        """List the names below ``prefix``, each up to the next ``separator``."""
        query = {"keys": "", "separator": separator or None}
        path = _prefix_path(prefix)
        return get(Read(path, as_records(list[str]), query, may_be_missing=True))

    @operation
    def put(
        self,
        key: str,
        value: bytes | str,
        *,
        flags: int = 0,
        cas: int | None = None,
        acquire: str | None = None,
        release: str | None = None,
    ) -> Steps[bool]:
        """Write a key. Return False if a condition did not hold.

        With ``cas`` it must have that modify index, or for 0 not exist. ``acquire`` and ``release``
        name a session that takes or gives up the key's lock.
        """
        query = {"flags": optional(flags or None), "cas": optional(cas)}
        query |= {"acquire": acquire, "release": release}
        response = yield from write("PUT", f"/v1/kv/{key_path(key)}", query, as_bytes(value))
        return response.decode(bool)

    @operation
    def delete(self, key: str, *, cas: int | None = None) -> Steps[bool]:
        """Delete a key. Return False if ``cas`` is not its modify index."""
        response = yield from write("DELETE", f"/v1/kv/{key_path(key)}", {"cas": optional(cas)})
        return response.decode(bool)

    @operation
    def delete_prefix(self, prefix: str) -> Steps[None]:
        """Delete the keys that begin with ``prefix``, which must not be empty."""
        yield from write("DELETE", f"/v1/kv/{key_path(prefix)}", {"recurse": ""})

    @operation
    def transaction(self, *operations: Op) -> Steps[Entries]:
        """Apply all operations or none. Raises TransactionFailed.

        Returns an entry for each operation but the deletes and ``check_missing``. Only those of
        ``Op.get`` have a value.
        """
        if not all(isinstance(each, Op) for each in operations):
            raise TypeError("each operation must be an Op")
        try:
            response = yield from write("PUT", "/v1/txn", body=[{"KV": op} for op in operations])
        except Refused as error:
            if error.status != 409:
                raise
            reasons = failed_operations(error)
            for reason in reasons.values():
                if (code := code_of_operation(reason)) in DENIALS:
                    denial = PermissionDenied(error.status, reason, error.headers)
                    denial.code = code
                    raise denial from None
            raise TransactionFailed(reasons) from None
        with parsing_response():
            return convert([each["KV"] for each in response.value()["Results"] or ()], list[Entry])

    @watching
    def watch(self, key: str) -> Read[Entry | None]:
        """Watch what :meth:`get` returns."""
        return read_key(key)

    @watching
    def watch_prefix(self, prefix: str) -> Read[Entries]:
        """Watch what :meth:`list` returns."""
        return read_prefix(prefix)
