"""Reads Consul's ACL records.

Its lists lack the secrets of tokens, the rules of policies and the settings of auth methods. So a
record is fetched when its index changes; if many are unknown, they come from one snapshot.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from http import HTTPStatus
from typing import Final
from urllib.parse import quote

import msgspec
import structlog

from lictor.registry.errors import RegistryError
from lictor.registry.limits.budget import metered
from lictor.registry.migration.consul import ConsulRefused
from lictor.registry.migration.context import Context
from lictor.registry.model.acl import MANAGEMENT_ID
from lictor.registry.snapshots.consul.fields import Fields, Raw, text

from . import stored_form
from .acl_conversion import ACLConversion, Grants
from .copies import Copy, deleted_rows
from .reads import aside, computed, items, snapshot_records
from .stream import Urgent

log = structlog.get_logger("migration")

MAX_FETCHES: Final = 500
"""Unknown records of one kind up to which each is fetched."""

MAX_PASSES: Final = 3
"""Attempts to read the tokens while no policy or role changes."""

_PROVISIONAL: Final = "00000000-0000-4000-9000-"
"""Begins the accessor ID of a new legacy token, until Consul gives it one a second later."""

_NO_TIME: Final = "0001-"
_NOT_FOUND: Final = frozenset({HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND})
"""A 403 may also mean the migration's own token, which the stream checks before it writes."""


class _Stub(msgspec.Struct, rename="pascal"):
    """An item of a list."""

    create_index: int
    modify_index: int
    accessor: str | None = msgspec.field(name="AccessorID", default=None)
    id: str = msgspec.field(name="ID", default="")
    name: str = ""

    @property
    def key(self) -> str:
        if self.accessor is None:
            return self.id or self.name
        return self.accessor or f"{_PROVISIONAL}{self.create_index:012x}"


class _Records:
    """The last known records of one kind."""

    def __init__(
        self, route: str, type_: int, key_field: bytes, stored: Callable[[Fields], Raw]
    ) -> None:
        self.route = route
        self.type = type_
        """Their type in a snapshot."""
        self.stored = stored
        self.by_key: dict[str, Raw] = {}
        self._key_field = key_field

    def load(self, records: list[Raw]) -> None:
        self.by_key = {text(raw[self._key_field]): raw for raw in metered(records)}

    def retain(self, stubs: dict[str, _Stub]) -> list[_Stub]:
        """Keep those that are listed and current; return the stubs of the others."""
        self.by_key = {
            key: raw
            for key, stub in metered(stubs.items())
            if (raw := self.by_key.get(key)) and raw[b"ModifyIndex"] == stub.modify_index
        }
        return [stub for key, stub in metered(stubs.items()) if key not in self.by_key]


def _stubs(body: bytes) -> dict[str, _Stub]:
    return {stub.key: stub for stub in metered(items(body, _Stub))}


def _whole(body: bytes) -> list[Raw]:
    return list(map(stored_form.record, metered(items(body))))


class ACLSource:
    """Tokens, policies, roles, auth methods and binding rules."""

    # a record comes before those that it links to, so that none of them is missed
    watched: tuple[str, ...] = tuple(
        f"/v1/acl/{name}?consistent"
        for name in ("tokens", "binding-rules", "auth-methods", "roles", "policies")
    )
    interval = 30.0

    def __init__(self, context: Context) -> None:
        self._context = context
        self._tokens = _Records("token", 17, b"AccessorID", stored_form.token)
        self._policies = _Records("policy", 19, b"ID", stored_form.record)
        self._methods = _Records("auth-method", 27, b"Name", stored_form.auth_method)
        self._grant_lists: list[bytes] = []
        self._grants = Grants()
        self._conversion = ACLConversion(context.migration.known_losses)

    async def read(self, urgent: Urgent) -> Copy:
        """All records. Deleted tokens are ``urgent``, so that no other record can delay them."""
        context = self._context
        for _ in range(MAX_PASSES):
            listed = await context.consul.read(self.watched[0])
            stubs = await aside(context, partial(_stubs, listed.body))
            gone = await computed(context, partial(deleted_rows, "tokens", stubs))
            # a token that has only got its accessor ID is replaced in one step
            await urgent([row for row in gone if not str(row[1]).startswith(_PROVISIONAL)])
            await self._update(self._tokens, stubs)
            if not await self._update_grants():  # so Consul had them together with these tokens
                break
        tokens = self._tokens.by_key
        return await aside(context, partial(self._conversion.convert, self._grants, tokens))

    async def _update_grants(self) -> bool:
        """Whether they have changed since the last call."""
        context = self._context
        lists = [(await context.consul.read(target)).body for target in self.watched[1:]]
        if lists == self._grant_lists:
            return False
        rules, methods, roles, policies = lists
        is_whole = await self._update(
            self._policies, await aside(context, lambda: _stubs(policies))
        )
        is_whole &= await self._update(self._methods, await aside(context, lambda: _stubs(methods)))
        self._grants = Grants(
            list(self._policies.by_key.values()),
            await aside(context, partial(_whole, roles)),
            list(self._methods.by_key.values()),
            await aside(context, partial(_whole, rules)),
        )
        self._grant_lists = lists if is_whole else []
        return True

    async def _update(self, records: _Records, stubs: dict[str, _Stub]) -> bool:
        """Make ``records`` those of ``stubs``; return whether all of them still existed."""
        missing = await aside(self._context, partial(records.retain, stubs))
        if len(missing) > MAX_FETCHES:
            await self._load_snapshot(records)
            missing = await aside(self._context, partial(records.retain, stubs))
        legacy: dict[int, Fields] | None = None
        for stub in missing:
            is_new_legacy = stub.accessor == ""
            fields = None if is_new_legacy else await self._fetch(records.route, stub.key)
            if is_new_legacy or (fields and _may_be_legacy(fields)):
                legacy = await self._legacy_tokens() if legacy is None else legacy
                fields = _with_legacy_fields(stub, fields, legacy.get(stub.create_index))
            elif fields and self._has_management_type(stub.key, fields):
                fields["Type"] = "management"
            if fields is not None:
                records.by_key[stub.key] = records.stored(fields)
        return len(records.by_key) == len(stubs)

    def _has_management_type(self, accessor: str, fields: Fields) -> bool:
        """Consul's first token has a legacy type that only the import could see."""
        old = self._context.state.tokens.rows.get(accessor)
        manages = any(link["ID"] == MANAGEMENT_ID for link in fields.get("Policies") or ())
        return manages and old is not None and old.type == "management"

    async def _fetch(self, route: str, key: str) -> Fields | None:
        try:
            found = await self._context.consul.read(f"/v1/acl/{route}/{quote(key)}?consistent")
        except ConsulRefused as error:
            if error.status in _NOT_FOUND:
                return None
            raise
        return msgspec.json.decode(found.body, type=Fields)

    async def _legacy_tokens(self) -> dict[int, Fields]:
        """By create index. Only this list has their types, and Consul 1.11 has removed it."""
        try:
            listed = await self._context.consul.read("/v1/acl/list?consistent")
        except ConsulRefused as error:
            if error.status in {HTTPStatus.NOT_FOUND, HTTPStatus.GONE}:
                return {}
            raise
        tokens = await aside(self._context, partial(items, listed.body))
        return {token["CreateIndex"]: token for token in tokens}

    async def _load_snapshot(self, needed: _Records) -> None:
        """Load ``needed``, and the kinds that have not been read yet. Fetching works without it."""
        kinds = [needed] if self._grants.policies else [needed, self._policies, self._methods]
        try:
            found = await snapshot_records(self._context, *(each.type for each in kinds))
        except RegistryError as error:
            log.warning("consul's snapshot not read; fetching each ACL record", error=str(error))
            return
        for records in kinds:
            await aside(self._context, partial(records.load, found[records.type]))


def _may_be_legacy(fields: Fields) -> bool:
    is_token = "SecretID" in fields
    return is_token and bool(fields.get("Rules") or fields["CreateTime"].startswith(_NO_TIME))


def _with_legacy_fields(stub: _Stub, fields: Fields | None, legacy: Fields | None) -> Fields | None:
    """A token from what the two APIs show of it; ``None`` if neither has it."""
    if fields is not None:
        if legacy is not None and legacy["ID"] == fields["SecretID"]:
            return fields | {"Type": legacy["Type"]}
        return fields | {"Type": "client" if fields.get("Rules") else ""}
    if legacy is None:
        return None
    shared = {name: legacy[name] for name in ("Type", "Rules", "CreateIndex", "ModifyIndex")}
    ids = {"AccessorID": stub.key, "SecretID": legacy["ID"]}
    return shared | ids | {"Description": legacy["Name"], "Local": False}
