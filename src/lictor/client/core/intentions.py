"""Intentions."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final, Literal, TypeAlias

from .api import API, Async, Sync, operation, watching
from .records import Intention
from .requests import Read, as_records, get, required, write
from .response import Response
from .steps import Steps

INTENTIONS: Final = "/v1/connect/intentions"

IntentionList: TypeAlias = list[Intention]

_ALL: Final = Read(INTENTIONS, as_records(list[Intention]))
_matches = as_records(dict[str, list[Intention]])


def _pair(source: str, destination: str) -> dict[str, str]:
    return {
        "source": required(source, "source"),
        "destination": required(destination, "destination"),
    }


class Intentions[Mode: (Sync, Async)](API[Mode]):
    """Which services may call which. ``*`` stands for every service."""

    @operation
    def list(self) -> Steps[IntentionList]:
        """List the intentions, in order of precedence."""
        return get(_ALL)

    @operation
    def get(self, source: str, destination: str) -> Steps[Intention | None]:
        """Read the intention with exactly these names; ``None`` if there is none."""
        query = {"by": "destination", "name": _pair(source, destination)["destination"]}
        found = yield from get(Read(f"{INTENTIONS}/match", _matches, query))
        names = (source.lower(), destination.lower())
        candidates = found.get(destination, ())
        return next(
            (c for c in candidates if (c.source.lower(), c.destination.lower()) == names), None
        )

    @operation
    def put(
        self,
        source: str,
        destination: str,
        action: Literal["allow", "deny", ""] = "",
        *,
        permissions: Sequence[Mapping[str, Any]] = (),
        description: str = "",
    ) -> Steps[None]:
        """Create or replace an intention, with an ``action`` or with HTTP ``permissions``."""
        if bool(action) == bool(permissions):
            raise ValueError("an intention needs either an action or permissions")
        body = {"Action": action, "Permissions": permissions, "Description": description}
        yield from write("PUT", f"{INTENTIONS}/exact", _pair(source, destination), body)

    @operation
    def delete(self, source: str, destination: str) -> Steps[None]:
        """Delete the intention with exactly these names, if there is one."""
        yield from write("DELETE", f"{INTENTIONS}/exact", _pair(source, destination))

    @operation
    def allows(self, source: str, destination: str) -> Steps[bool]:
        """Whether ``source`` may connect. An intention with HTTP permissions counts as a deny."""

        def parse(response: Response) -> bool:
            return response.value()["Allowed"] is True

        return get(Read(f"{INTENTIONS}/check", parse, _pair(source, destination)))

    @watching
    def watch(self) -> Read[IntentionList]:
        """Watch what :meth:`list` returns."""
        return _ALL
