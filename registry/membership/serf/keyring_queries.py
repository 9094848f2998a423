"""Serf's internal queries, which every agent answers: keyring operations and name conflicts."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

import msgspec

from lictor.registry.membership.addresses import to_bytes
from lictor.registry.membership.errors import KeyringError, MalformedMessage
from lictor.registry.membership.events import Member
from lictor.registry.membership.keyring import Keyring, encode_key

from .messages import ConflictMember, KeyRequest, KeyResponse, decode, encode

LIST: Final = "list-keys"
INSTALL: Final = "install-key"
USE: Final = "use-key"
REMOVE: Final = "remove-key"
KEY_QUERIES: Final = (LIST, INSTALL, USE, REMOVE)
CONFLICT: Final = "conflict"


class KeyringReport(msgspec.Struct, frozen=True):
    """The aggregated responses to a keyring query."""

    messages: dict[str, str]
    """Messages by member name, mostly errors."""

    keys: dict[str, int]
    """How many members have each key."""

    primary_keys: dict[str, int]
    """How many members encrypt with each key."""

    members: int
    responses: int
    errors: int

    def failure(self) -> str | None:
        """Serf's error text if the operation did not succeed everywhere; else ``None``."""
        if self.errors:
            return f"{self.errors} of {self.members} members failed"
        if self.responses != self.members:
            return f"only {self.responses} of {self.members} members answered"
        return None


def request(key: bytes | None) -> bytes:
    """The payload of a key query."""
    return encode(KeyRequest(key or b""))


def report(responses: Mapping[str, bytes], *, members: int) -> KeyringReport:
    """Aggregate the responses of ``members`` live members; a malformed one counts as an error."""
    messages: dict[str, str] = {}
    keys: dict[str, int] = {}
    primary_keys: dict[str, int] = {}
    errors = 0
    for name, payload in responses.items():
        try:
            response = decode(payload)
            if not isinstance(response, KeyResponse):
                raise MalformedMessage("wrong answer")
        except MalformedMessage as error:
            messages[name] = f"its answer cannot be read: {error}"
            errors += 1
            continue
        errors += not response.result
        if response.message:
            messages[name] = response.message
        for key in response.keys:
            keys[key] = keys.get(key, 0) + 1
        if response.primary_key:
            primary = response.primary_key
            primary_keys[primary] = primary_keys.get(primary, 0) + 1
    return KeyringReport(messages, keys, primary_keys, members, len(responses), errors)


def answer_internal(
    name: str,
    payload: bytes,
    *,
    keyring: Keyring | None,
    member: Callable[[str], Member | None],
    own_name: str,
    limit: int,
) -> bytes | None:
    """The response to the internal query ``name``, if it has one; at most ``limit`` bytes.

    Raises:
        MalformedMessage: the query is malformed.
    """
    if name in KEY_QUERIES:
        return _encode_truncated(_answer_keys(name, payload, keyring), limit)
    if name == CONFLICT:
        conflicting_name = payload.decode("utf-8", "replace")
        known = member(conflicting_name) if conflicting_name != own_name else None
        return encode(_conflict_member(known)) if known is not None else None
    return None  # a ping is answered by its ack; unknown queries are ignored


def _answer_keys(name: str, payload: bytes, keyring: Keyring | None) -> KeyResponse:
    if keyring is None:
        empty = "it has no keys, because encrypt is not set"
        none = "its keys cannot be changed, because encrypt is not set"
        return KeyResponse(message=empty if name == LIST else none)
    if keyring.sealed:
        return KeyResponse(message="its keys are locked while the cluster rotates the gossip key")
    if name == LIST:
        keys = tuple([encode_key(key) for key in keyring.keys])
        return KeyResponse(result=True, keys=keys, primary_key=keys[0])
    request = decode(payload)
    if not isinstance(request, KeyRequest):
        raise MalformedMessage("wrong key request")
    change = {INSTALL: keyring.install, USE: keyring.use, REMOVE: keyring.remove}[name]
    try:
        change(request.key)
    except KeyringError as error:
        return KeyResponse(message=str(error))
    return KeyResponse(result=True)


def has_changed_keys(name: str, answer: bytes) -> bool:
    """Whether the internal query ``name`` changed the keyring, according to ``answer``."""
    if name not in KEY_QUERIES or name == LIST:
        return False
    decoded = decode(answer)
    return isinstance(decoded, KeyResponse) and decoded.result


def write_failed_response(error: OSError) -> bytes:
    """The response of a member that changed its keys but could not persist them."""
    return encode(KeyResponse(message=f"it could not save its keyring: {error}"))


def _encode_truncated(response: KeyResponse, limit: int) -> bytes:
    """Encode ``response``, truncating the key list to fit, with a notice."""
    content = encode(response)
    total = len(response.keys)
    while len(content) > limit and response.keys:
        fewer = response.keys[:-1]
        message = f"only {len(fewer)} of its {total} keys fit into the answer"
        response = msgspec.structs.replace(response, keys=fewer, message=message)
        content = encode(response)
    return content


def _conflict_member(member: Member) -> ConflictMember:
    return ConflictMember(
        name=member.name,
        addr=to_bytes(member.address),
        port=member.port,
        tags=member.tags,
        status=int(member.status),
        protocol_min=member.protocol_min,
        protocol_max=member.protocol_max,
        protocol_cur=member.protocol_cur,
        delegate_min=member.delegate_min,
        delegate_max=member.delegate_max,
        delegate_cur=member.delegate_cur,
    )
