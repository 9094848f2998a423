"""Services that are registered with the agent, and kept registered and passing."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, Protocol

import msgspec

from lictor.client.errors import AgentError, ClientError, NotFound, OutcomeUnknown, Refused
from lictor.error_codes import ErrorCode

from .outage import Outage, clean_up, log
from .requests import Read, as_records, as_tags, duration, get, required, write
from .steps import Ask, Follow, Follower, Request, Sleep, Spawn, Steps, now

REGISTER: Final = "/v1/agent/service/register"
ORIGIN: Final = "defined-in"
"""The parameter that makes the agent refuse a change in place, which a heartbeat could undo."""
CONFIRM_INTERVAL: Final = 3.0
"""The most seconds between two heartbeats, and so until a forgotten service is back."""
TIMEOUT: Final = 10.0
"""Seconds. A registration may wait 7 s for a leader."""
MIN_DEREGISTER_AFTER: Final = 60.0
"""Seconds. Agents do not remove a critical service sooner."""
START_TIMEOUT: Final = 2.0
"""Seconds that a program waits for the agent if it may start without it."""
JOIN_INTERVAL: Final = 0.05
"""Seconds between two looks at whether another process has finished deregistering."""


class Check(msgspec.Struct, frozen=True, kw_only=True):
    """A check that the agent runs every ``interval`` seconds. It has exactly one target."""

    http: str = ""
    """A URL that must answer 2xx."""
    tcp: str = ""
    """A ``host:port`` that must accept a connection."""
    grpc: str = ""
    """A ``host:port`` with the gRPC health service."""
    name: str = ""
    interval: float = 10.0
    timeout: float = 5.0

    def __post_init__(self) -> None:
        if sum(map(bool, (self.http, self.tcp, self.grpc))) != 1:
            raise ValueError("a check needs exactly one of http, tcp and grpc")


CheckLike = Check | Mapping[str, Any]
"""A mapping is a check's definition as the HTTP API takes it."""


def _check_definition(check: CheckLike) -> Mapping[str, Any]:
    if not isinstance(check, Check):
        return dict(check)
    texts = {"Name": check.name, "HTTP": check.http, "TCP": check.tcp, "GRPC": check.grpc}
    return {name: text for name, text in texts.items() if text} | {
        "Interval": duration(check.interval, "interval"),
        "Timeout": duration(check.timeout, "timeout"),
    }


def service_definition(
    name: str,
    *,
    port: int,
    address: str = "",
    service_id: str = "",
    tags: Sequence[str] = (),
    meta: Mapping[str, str] | None = None,
    checks: Sequence[CheckLike] = (),
) -> dict[str, Any]:
    """The body of a registration. Its default ID tells apart the instances on one node."""
    if type(port) is not int or not 0 <= port <= 65535:
        raise ValueError(f"port must be a number from 0 to 65535, not {port!r}")
    parts = (required(name, "name"), address, str(port or ""))
    return {
        "ID": service_id or "-".join(filter(None, parts)),
        "Name": name,
        "Address": address,
        "Port": port,
        "Tags": as_tags(tags),
        "Meta": dict(meta or {}),
        "Checks": [_check_definition(check) for check in checks],
    }


class Registration(msgspec.Struct, frozen=True):
    """A service that the client keeps registered."""

    id: str
    name: str


class _AgentCheck(msgspec.Struct):
    service_id: str = msgspec.field(default="", name="ServiceID")


def _check_ids(definition: Mapping[str, Any]) -> set[str]:
    """The IDs of the checks in ``definition``, with those that the agent generates."""
    checks, stem = definition.get("Checks", ()), f"service:{definition['ID']}"
    ids = set()
    for position, check in enumerate(checks, start=1):
        fields = {name.replace("_", "").lower(): value for name, value in check.items()}
        ids.add(fields.get("checkid") or (f"{stem}:{position}" if len(checks) > 1 else stem))
    return ids


class Holders(Protocol):
    """The processes that hold one registration. No method blocks."""

    def join(self) -> bool:
        """Become one of them, unless another process is deregistering."""

    def announce_departure(self, definition: str) -> None:
        """Tell the others that a process with this ``definition`` leaves."""

    def take_departures(self, definition: str) -> bool:
        """Whether a process with another definition has left. Only one of them is told."""

    def claim_last(self) -> bool:
        """Stop being one. If there is no other, keep newcomers out until :meth:`leave`."""

    def leave(self) -> None:
        """Undo :meth:`join` or :meth:`claim_last`."""


class KeptRegistration:
    """The resource behind :meth:`Client.register`.

    With a ``ttl`` it adds a TTL check and keeps that passing. If the process dies, the check fails,
    and the agent later removes the service. A lost ``sidecar_id`` counts as a lost service.

    With ``holders``, only the last of them deregisters. With ``follow`` it is shared: forked
    children send heartbeats too, and nobody deregisters. With ``retry``, a first attempt that fails
    for now is repeated in the background. ``origin`` is the place to edit, which the agent names
    when it refuses a change in place.
    """

    def __init__(
        self,
        definition: Mapping[str, Any],
        *,
        ttl: float | None,
        sidecar_id: str = "",
        retry: bool = False,
        holders: Holders | None = None,
        follow: Follow | None = None,
        origin: str = "the call of register() in its Python program",
    ) -> None:
        if follow is not None and ttl is None:
            raise ValueError("a shared registration needs a ttl, because nothing else ends it")
        self._query = {ORIGIN: origin}
        self._retry = retry
        self._holders = holders
        self._follow = follow
        self._follower: Follower | None = None
        self._id: str = definition["ID"]
        self._definition = dict(definition)
        self._sidecar_id = sidecar_id
        self._is_incomplete = False
        self._may_have_stale_checks = True
        """Whether the agent may have checks that only another process had defined."""
        self._check = ""
        self._interval = CONFIRM_INTERVAL
        self._may_exist = False
        self._token: str | None = None
        """The token of the last registration, with which the agent writes to the catalog."""
        if ttl is not None:
            if not ttl >= 0.1:
                raise ValueError(f"ttl must be at least 0.1 seconds, not {ttl!r}")
            self._check, self._interval = f"service:{self._id}:ttl", min(ttl / 3, CONFIRM_INTERVAL)
            heartbeat = {
                "CheckID": self._check,
                "Name": "Process is alive",
                "TTL": duration(ttl, "ttl"),
                "Status": "passing",
                "DeregisterCriticalServiceAfter": duration(max(ttl, MIN_DEREGISTER_AFTER), "ttl"),
            }
            self._definition["Checks"] = [*definition.get("Checks", ()), heartbeat]

    def open(self) -> Steps[Registration]:
        """Register the service. Raises AgentError."""
        yield from self._join()
        try:
            yield from self.register(START_TIMEOUT if self._retry else TIMEOUT)
        except AgentError as error:
            if not (self._retry and error.is_transient):
                raise
            log("warning", "registration of %s failed, and is retried: %s", self._id, error)
        else:
            # Now, since a later process's checks would look stale too. The heartbeat retries it.
            with suppress(ClientError):
                yield from self._remove_stale_checks()
        if self._follow is None:
            yield Spawn(self._maintain())
        else:
            self._follower = self._follow(self._maintain)
        return Registration(self._id, self._definition["Name"])

    def close(self) -> Steps[None]:
        """Deregister it. A failure is logged: the block's own result matters more."""
        if self._follower is not None:
            self._follower.stop()
        if self._follow is not None or not self._may_exist:
            if self._holders is not None:
                self._holders.leave()
        elif self._holders is not None:
            self._holders.announce_departure(self._describe())
            attempt = partial(self._deregister_if_last, self._holders)
            yield from clean_up(f"deregistration of {self._id}", attempt)
        else:
            try:  # only once: a later attempt could remove a successor
                yield from deregister(self._id, timeout=TIMEOUT)
            except ClientError as error:
                log("warning", "deregistration of %s failed: %s", self._id, error)

    def register(self, timeout: float = TIMEOUT) -> Steps[None]:
        """Send the definition with the current token. Raises AgentError."""
        token = yield Ask.TOKEN
        existed, self._may_exist = self._may_exist, True
        try:
            yield from write("PUT", REGISTER, self._query, body=self._definition, timeout=timeout)
        except AgentError as error:
            self._may_exist = existed or isinstance(error, OutcomeUnknown)
            raise
        self._token, self._is_incomplete = token, False
        if self._check:  # an agent keeps the status of a check that it already has
            yield from write("PUT", f"/v1/agent/check/pass/{self._check}", timeout=timeout)

    def mark_incomplete(self) -> None:
        """Register again at the next heartbeat, because the agent has lost a check."""
        self._is_incomplete = True

    def _join(self) -> Steps[None]:
        """Wait for a process that is deregistering, unless it hangs."""
        until = (yield from now()) + TIMEOUT
        while self._holders and not self._holders.join() and (yield from now()) < until:
            yield Sleep(JOIN_INTERVAL)

    def _deregister_if_last(self, holders: Holders) -> Steps[None]:
        if holders.claim_last():
            try:
                yield from deregister(self._id, timeout=TIMEOUT)
            finally:
                holders.leave()

    def _maintain(self) -> Steps[None]:
        outage = Outage(f"heartbeat of {self._id}")
        while True:
            if self._holders is not None and self._holders.take_departures(self._describe()):
                self._token, self._may_have_stale_checks = None, True  # register again
            try:
                if (yield Ask.TOKEN) != self._token:
                    yield from self.register()
                elif self._is_incomplete or not (yield from self._confirm()):
                    yield from self.register()
                    log("info", "registered %s again: the agent had lost it", self._id)
                if self._may_have_stale_checks:
                    yield from self._remove_stale_checks()
            except ClientError as error:
                yield from outage.pause(error, at_most=self._interval)
            else:
                outage.end()
                yield Sleep(self._interval)

    def _describe(self) -> str:
        """What the agent keeps of this process's registration."""
        return repr((self._definition, self._token))

    def _remove_stale_checks(self) -> Steps[None]:
        """Only those with generated IDs, so that maintenance mode and an operator's checks stay."""
        stem = f"service:{self._id}"
        read = Read("/v1/agent/checks", as_records(dict[str, _AgentCheck], empty={}))
        checks = yield from get(read)
        for check_id in sorted(checks.keys() - _check_ids(self._definition)):
            is_own = checks[check_id].service_id == self._id and check_id.startswith(stem)
            if is_own and re.fullmatch("(:[0-9]+|:ttl)?", check_id.removeprefix(stem)):
                try:
                    yield from write("PUT", f"/v1/agent/check/deregister/{check_id}")
                except Refused as error:
                    if not is_unknown(error):  # else another worker was faster
                        raise
        self._may_have_stale_checks = False

    def _confirm(self) -> Steps[bool]:
        """Send a heartbeat; return whether the agent still has the service."""
        timeout = max(self._interval, 1.0)
        try:
            if self._check:
                yield Request("PUT", f"/v1/agent/check/pass/{self._check}", timeout=timeout)
            else:
                yield Request("GET", f"/v1/agent/service/{self._id}", timeout=timeout)
            if self._sidecar_id:
                path = f"/v1/agent/service/{self._sidecar_id}"  # its defaults would need a server
                yield Request("GET", path, {"as-registered": ""}, timeout=timeout)
        except Refused as error:
            if not is_unknown(error):
                raise
            return False
        return True


def is_unknown(error: Refused) -> bool:
    """Whether the agent lacks the service or the check that a request named."""
    return error.status == 404 or error.code is ErrorCode.UNKNOWN_CHECK


def deregister(service_id: str, timeout: float | None = None) -> Steps[None]:
    """An unknown ID is no error, whether the agent answers 200, 404 or, with ACLs, 500."""
    try:
        yield from write("PUT", f"/v1/agent/service/deregister/{service_id}", timeout=timeout)
    except NotFound:
        return
    except Refused as error:
        if error.code is not ErrorCode.UNKNOWN_SERVICE:
            raise
