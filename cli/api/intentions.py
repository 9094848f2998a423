"""The API client's intention operations.

Intentions are written by source and destination (``/v1/connect/intentions/exact``). A server older
than Consul 1.9 reads that path as an ID; the request is then repeated by ID.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from lictor.client.errors import AgentError, NotFound, Refused, parsing_response
from lictor.client.http.blocking import HTTPClient
from lictor.error_codes import ErrorCode
from lictor.process.errors import Failure

from .entry_review import INTENTIONS_KIND, Review, dry_run

INTENTIONS: Final = "/v1/connect/intentions"
EXACT: Final = f"{INTENTIONS}/exact"
READ_TIMEOUT: Final = 1.0
"""Seconds that a write waits for a read that only its dry run needs."""


class Intention(msgspec.Struct, frozen=True, rename="pascal", omit_defaults=True):
    """One intention as the API reads and writes it."""

    source_name: str = ""
    destination_name: str = ""
    action: str = ""
    id: str = msgspec.field(name="ID", default="")
    source_ns: str = msgspec.field(name="SourceNS", default="")
    destination_ns: str = msgspec.field(name="DestinationNS", default="")
    source_peer: str = ""
    source_type: str = ""
    description: str = ""
    meta: dict[str, str] | None = None
    precedence: int = 0
    permissions: list[dict[str, object]] | None = None
    created_at: str = ""

    @property
    def source(self) -> str:
        """The source in command-line notation."""
        if self.source_peer:
            return f"peer:{self.source_peer}/{self.source_name}"
        return _qualified(self.source_ns, self.source_name)

    @property
    def destination(self) -> str:
        """The destination in command-line notation."""
        return _qualified(self.destination_ns, self.destination_name)

    @property
    def decision(self) -> str:
        """``allow``, ``deny``, or the number of L7 permissions."""
        if self.permissions:
            count = len(self.permissions)
            return f"{count} permission{'s' if count > 1 else ''}"
        return self.action

    @property
    def sentence(self) -> str:
        """``web => db (allow)``."""
        return f"{self.source} => {self.destination} ({self.decision})"


def _qualified(namespace: str, name: str) -> str:
    return name if namespace in {"", "default"} else f"{namespace}/{name}"


def between(
    source: str, destination: str, *, action: str, meta: dict[str, str], description: str
) -> Intention:
    """An intention from command-line names. Raises Failure if one has more than one slash."""
    peer = ""
    if source.startswith("peer:"):
        peer, _, source = source.removeprefix("peer:").partition("/")
    source_ns, source_name = _split(source, "source")
    destination_ns, destination_name = _split(destination, "destination")
    return Intention(
        source_name=source_name,
        source_ns=source_ns,
        source_peer=peer,
        destination_name=destination_name,
        destination_ns=destination_ns,
        source_type="consul",
        action=action,
        meta=meta or None,
        description=description,
    )


def _split(target: str, end: str) -> tuple[str, str]:
    if target.count("/") > 1:
        raise Failure(f'Error: the {end} has more than one "/"; write SERVICE or NAMESPACE/SERVICE')
    namespace, _, name = target.rpartition("/")
    return namespace, name


def all_intentions(agent: HTTPClient) -> list[Intention]:
    """Every intention, highest precedence first. Raises AgentError."""
    return agent.get(INTENTIONS).decode(list[Intention])


def find(among: list[Intention], intention: Intention) -> Intention | None:
    """The one with the source and destination of ``intention``, in any letter case."""
    ends = (intention.source.lower(), intention.destination.lower())
    return next((it for it in among if (it.source.lower(), it.destination.lower()) == ends), None)


def refuse_duplicate(among: list[Intention], intention: Intention) -> None:
    """Stop the new ``intention`` from overwriting an existing one.

    Raises:
        Refused: one has the same source and destination.
    """
    if (one := find(among, intention)) is None:
        return
    source = f"{one.source_ns or 'default'}/{one.source_name}"
    destination = f"{one.destination_ns or 'default'}/{one.destination_name}"
    message = (
        f"the intention {source} => {destination} exists, with the action {one.decision.upper()}"
    )
    if one.id:  # one from a config entry has none
        message += f" and the ID {one.id}"
    raise Refused(500, f"{message}; add -replace to overwrite it")


def _ends(one: Intention) -> dict[str, str]:
    return {"source": one.source, "destination": one.destination}


def _takes_exact_for_an_id(refused: Refused) -> bool:
    return refused.code is ErrorCode.INVALID_ID


def write(agent: HTTPClient, one: Intention, existing: Intention | None) -> None:
    """Create ``one``, or replace ``existing`` with it, after a dry run. Raises AgentError."""
    review = _review(agent, one, is_deleted=False)
    try:
        agent.put(EXACT, _ends(one), body=one)
    except Refused as refused:
        if not _takes_exact_for_an_id(refused):
            raise
        if existing is None:
            agent.post(INTENTIONS, body=one)
        else:
            agent.put(f"{INTENTIONS}/{existing.id}", body=one)
    review.finish()


def remove(agent: HTTPClient, found: Intention) -> None:
    """Delete ``found``, after a dry run. Raises AgentError."""
    review = _review(agent, found, is_deleted=True)
    try:
        agent.delete(EXACT, _ends(found))
    except Refused as refused:
        if not _takes_exact_for_an_id(refused):
            raise
        agent.delete(f"{INTENTIONS}/{found.id}")
    review.finish()


def remove_by_id(agent: HTTPClient, id_: str) -> None:
    """Delete the intention with this ID, after a dry run. Raises AgentError."""
    try:
        found = agent.get(f"{INTENTIONS}/{id_}", timeout=READ_TIMEOUT).decode(Intention)
    except AgentError as error:
        review = Review.failed(error)
    else:
        review = _review(agent, found, is_deleted=True)
    agent.delete(f"{INTENTIONS}/{id_}")
    review.finish()


def _review(agent: HTTPClient, one: Intention, *, is_deleted: bool) -> Review:
    """Print the remarks on the destination's entry with ``one``, or without it."""
    name = one.destination_name
    try:
        entry = _read_entry(agent, name)
        with parsing_response():
            key = one.source.lower()
            sources = [it for it in entry.get("Sources") or () if _source_key(it) != key]
    except AgentError as error:
        return Review.failed(error)
    if one.destination != name:
        return Review(unchecked="its destination is not in the default namespace")
    if not is_deleted:
        source = {"Name": one.source_name, "Namespace": one.source_ns, "Action": one.action}
        sources.append(source | {"Permissions": one.permissions})
    review = dry_run(
        agent, INTENTIONS_KIND, name, entry | {"Sources": sources} if sources else None
    )
    review.enforce(has_consent=True)
    return review


def _read_entry(agent: HTTPClient, destination: str) -> dict[str, Any]:
    path = f"/v1/config/{INTENTIONS_KIND}/{destination}"
    try:
        return agent.get(path, {"durations": "text"}, timeout=READ_TIMEOUT).decode(dict[str, Any])
    except NotFound:
        return {"Kind": INTENTIONS_KIND, "Name": destination}


def _source_key(source: dict[str, Any]) -> str:
    return _qualified(source.get("Namespace", ""), source["Name"]).lower()
