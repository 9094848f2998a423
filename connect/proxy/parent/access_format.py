"""The lines of ``AccessLogs``: Envoy's format strings, filled from an access log entry. Pure.

Source: Envoy's command operators; the keys of Consul's default format.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import datetime
from typing import Any, Final

import msgspec

from lictor.connect.discovery.config_entries import AccessLogs
from lictor.connect.discovery.header_variables import format_time
from lictor.connect.proxy.access_log import Access

OPERATOR: Final = re.compile(r"%%|%([A-Z0-9_]+)(?:\(([^)]*)\))?(?::([0-9]{1,9}))?%")
CONTROL: Final = re.compile("[\x00-\x1f\x7f-\x9f\u2028\u2029]")
FLAGS: Final = {"no_endpoint": "UH", "timeout": "UT", "overflow": "UO", "malformed": "DPE"}
"""Envoy's response flags by outcome."""

VALUES: Final[dict[str, Callable[[Access], object]]] = {
    "BYTES_RECEIVED": lambda access: access.received_bytes,
    "BYTES_SENT": lambda access: access.sent_bytes,
    "CONNECTION_TERMINATION_DETAILS": lambda access: "" if access.method else access.reason,
    "DOWNSTREAM_REMOTE_ADDRESS": lambda access: access.client,
    "DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT": (
        lambda access: access.client.rpartition(":")[0].strip("[]")
    ),
    "DURATION": lambda access: round(access.duration * 1000),
    "PROTOCOL": lambda access: "HTTP/1.1" if access.method else "",
    "RESPONSE_CODE": lambda access: access.status,
    "RESPONSE_CODE_DETAILS": lambda access: access.reason if access.method else "",
    "RESPONSE_FLAGS": lambda access: FLAGS.get(access.outcome, "-"),
    "ROUTE_NAME": lambda access: access.route,
    "UPSTREAM_CLUSTER": (
        lambda access: "local_app" if access.direction == "inbound" else access.destination
    ),
    "UPSTREAM_HOST": lambda access: access.endpoint,
    "UPSTREAM_REMOTE_ADDRESS": lambda access: access.endpoint,
    "UPSTREAM_REQUEST_ATTEMPT_COUNT": lambda access: access.attempts,
}
WITH_ARGUMENT: Final = frozenset({"REQ", "RESP", "START_TIME"})

DEFAULT_FORMAT: Final = {
    "start_time": "%START_TIME%",
    "method": "%REQ(:METHOD)%",
    "path": "%REQ(:PATH)%",
    "protocol": "%PROTOCOL%",
    "response_code": "%RESPONSE_CODE%",
    "response_flags": "%RESPONSE_FLAGS%",
    "response_code_details": "%RESPONSE_CODE_DETAILS%",
    "connection_termination_details": "%CONNECTION_TERMINATION_DETAILS%",
    "bytes_received": "%BYTES_RECEIVED%",
    "bytes_sent": "%BYTES_SENT%",
    "duration": "%DURATION%",
    "x_forwarded_for": "%REQ(X-FORWARDED-FOR)%",
    "user_agent": "%REQ(USER-AGENT)%",
    "request_id": "%REQ(X-REQUEST-ID)%",
    "authority": "%REQ(:AUTHORITY)%",
    "upstream_host": "%UPSTREAM_HOST%",
    "upstream_cluster": "%UPSTREAM_CLUSTER%",
    "downstream_remote_address": "%DOWNSTREAM_REMOTE_ADDRESS%",
}


class AccessFormat:
    """The format of ``settings``.

    Raises:
        ValueError: ``JSONFormat`` is not a JSON object.
    """

    def __init__(self, settings: AccessLogs) -> None:
        self._text = settings.text_format
        self._fields: dict[str, Any] = DEFAULT_FORMAT
        if settings.json_format:
            try:
                self._fields = msgspec.json.decode(settings.json_format, type=dict[str, Any])
            except (msgspec.DecodeError, RecursionError) as error:
                raise ValueError("JSONFormat is not a JSON object") from error
        source = self._text or msgspec.json.encode(self._fields).decode()
        used = [(name, argument) for name, argument, _ in OPERATOR.findall(source) if name]
        self.unsupported = sorted({name for name, _ in used} - VALUES.keys() - WITH_ARGUMENT)
        """Operators that have no value here."""
        headers = (
            _header_key(name, header)
            for name, argument in used
            if name in {"REQ", "RESP"}
            for header in argument.split("?")
        )
        self.headers = tuple(sorted(set(headers)))
        """The headers that entries must have, as keys of :attr:`Access.headers`."""

    def line(self, access: Access) -> bytes:
        """``access`` as one line, with its newline."""
        if self._text:
            return _text(self._text, access).removesuffix("\n").encode(errors="replace") + b"\n"
        return msgspec.json.encode(_json(self._fields, access)) + b"\n"


def _json(format_: Any, access: Access) -> Any:
    if isinstance(format_, dict):
        return {key: _json(each, access) for key, each in format_.items()}
    if isinstance(format_, list):
        return [_json(each, access) for each in format_]
    if not isinstance(format_, str):
        return format_
    whole = OPERATOR.fullmatch(format_)  # an operator alone keeps its type
    return _value(whole, access) if whole else _text(format_, access)


def _text(format_: str, access: Access) -> str:
    def filled(operator: re.Match[str]) -> str:
        value = _value(operator, access)
        return "-" if value is None else CONTROL.sub("\ufffd", str(value))

    return OPERATOR.sub(filled, format_)


def _value(operator: re.Match[str], access: Access) -> object:
    """The value of ``operator``; ``None`` if it has none."""
    name, argument, max_length = operator.groups()
    value: object = "%"
    if name == "START_TIME":
        value = format_time(datetime.fromisoformat(access.time), argument)
    elif name in WITH_ARGUMENT:
        found = (_header(access, _header_key(name, each)) for each in (argument or "").split("?"))
        value = next(filter(None, found), "")
    elif name:
        value = VALUES[name](access) if name in VALUES else ""
    if isinstance(value, str):
        return value[: int(max_length) if max_length else None] or None
    return value


def _header_key(operator: str, header: str) -> str:
    name = header.lower()
    return f"{operator.lower()} {'host' if name == ':authority' else name}"


def _header(access: Access, key: str) -> str:
    pseudo = {"req :method": access.method, "req :path": access.path}
    return pseudo.get(key) or access.headers.get(key, "")
