"""The ``%OPERATOR%`` forms that Envoy accepts in header values and access log formats. Pure.

Envoy rejects a whole route table or listener for one that it does not know.
Source: observed on Envoy 1.40, to which the tests offer every name.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Final

OPERATOR: Final = re.compile(r"%%|%([A-Z0-9_]+)(?:\((.*?)\))?(?::([0-9]{1,9}))?%|%")
"""What a percent sign begins in a log format: itself, an operator, or a mistake."""
EXPRESSIONS: Final = frozenset({"CEL", "TYPED_CEL", "COALESCE"})
"""Their arguments are languages, of which only a part is known here."""


def _names(prefixes: str, endings: str) -> list[str]:
    return [f"{prefix}_{ending}" for prefix in prefixes.split() for ending in endings.split()]


_SOCKETS: Final = (
    "DOWNSTREAM_LOCAL DOWNSTREAM_REMOTE DOWNSTREAM_DIRECT_LOCAL DOWNSTREAM_DIRECT_REMOTE"
    " UPSTREAM_LOCAL UPSTREAM_REMOTE"
)
_PLAIN: Final = (
    *("ACCESS_LOG_TYPE", "CUSTOM_FLAGS", "DURATION", "GRPC_STATUS_NUMBER", "HOSTNAME"),
    *("LOCAL_REPLY_BODY", "PROTOCOL", "ROUNDTRIP_DURATION", "CONNECTION_TERMINATION_DETAILS"),
    *_names("BYTES", "RECEIVED RETRANSMITTED SENT"),
    *_names("CONNECTION SPAN STREAM TRACE UNIQUE", "ID"),
    *_names("FILTER_CHAIN LISTENER ROUTE VIRTUAL_CLUSTER", "NAME"),
    *_names("REQUEST RESPONSE", "DURATION HEADERS_BYTES TX_DURATION"),
    *_names("RESPONSE", "CODE FLAGS FLAGS_LONG TRAILERS_BYTES"),
    *_names("ROUTE_RESOLUTION", "COUNT TIME_US"),
    *_names("TLS_JA3 TLS_JA4", "FINGERPRINT"),
    *_names(_SOCKETS, "ADDRESS PORT"),
    *_names("DOWNSTREAM_LOCAL DOWNSTREAM_DIRECT_LOCAL UPSTREAM_REMOTE", "ADDRESS_ENDPOINT_ID"),
    *_names(
        "DOWNSTREAM UPSTREAM",
        "DECOMPRESSED_HEADER_BYTES_RECEIVED DECOMPRESSED_HEADER_BYTES_SENT DETECTED_CLOSE_TYPE"
        " HEADER_BYTES_RECEIVED HEADER_BYTES_SENT LOCAL_CLOSE_REASON LOCAL_DNS_SAN LOCAL_IP_SAN"
        " LOCAL_URI_SAN PEER_CERT PEER_DNS_SAN PEER_IP_SAN PEER_ISSUER PEER_SUBJECT PEER_URI_SAN"
        " TLS_CIPHER TLS_GROUP TLS_SESSION_ID TLS_VERSION TRANSPORT_FAILURE_REASON"
        " WIRE_BYTES_RECEIVED WIRE_BYTES_SENT",
    ),
    *_names("DOWNSTREAM_LOCAL DOWNSTREAM_PEER", "EMAIL_SAN OTHERNAME_SAN"),
    *_names("DOWNSTREAM", "CX_RTT HANDSHAKE_DURATION LOCAL_SUBJECT"),
    *_names(
        "DOWNSTREAM_PEER",
        "CHAIN_FINGERPRINTS_1 CHAIN_FINGERPRINTS_256 CHAIN_SERIALS FINGERPRINT_1 FINGERPRINT_256"
        " ISSUER_FINGERPRINT_256 ISSUER_SERIAL SERIAL",
    ),
    *_names(
        "UPSTREAM",
        "CLUSTER CLUSTER_RAW CONNECTION_ID CONNECTION_IDS_ATTEMPTED CONNECTION_POOL_READY_DURATION"
        " HOST HOSTS_ATTEMPTED HOSTS_ATTEMPTED_WITHOUT_PORT HOST_NAME HOST_NAMES_ATTEMPTED"
        " HOST_NAMES_ATTEMPTED_WITHOUT_PORT HOST_NAME_WITHOUT_PORT PROTOCOL REQUEST_ATTEMPT_COUNT"
        " SERVER_NAME",
    ),
)
_TIMES: Final = (
    *_names("START EMIT", "TIME TIME_LOCAL"),
    *_names("DOWNSTREAM UPSTREAM", "PEER_CERT_V_START PEER_CERT_V_END"),
)
_HEADER: Final = r"(?::?[-!#$%&'*+.^_`|~0-9A-Za-z]+)?"
_HEADERS: Final = rf"(?=.){_HEADER}(\?{_HEADER})?"
_STATE: Final = r"[^:]+(:PLAIN|:TYPED|:FIELD:[^:]+)?"
_LITERAL: Final = r"""(?:'[^'\\]*'|"[^"\\]*"|[0-9]{1,9})"""
_RESERVED: Final = (
    "as|break|const|continue|else|for|function|if|import|in|let|loop|namespace|package|return|var"
    "|void|while"
)
_WORD: Final = rf"(?!(?:{_RESERVED})\b)[A-Za-z_][A-Za-z0-9_]*"
_FIELD: Final = rf"\.(?!(?:true|false|null)\b){_WORD}"
_OPERAND: Final = rf" *!?(?:{_LITERAL}|{_WORD}(?:{_FIELD}|\[{_LITERAL}\]){{0,8}}) *"
_TERM: Final = rf"{_OPERAND}(?:(?:[=!<>]=|[-+*/<>]|&&|\|\|){_OPERAND}){{0,8}}"
_CEL: Final = rf"{_TERM}(?:\?{_TERM}:{_TERM})?"

ARGUMENTS: Final[dict[str, str]] = {
    **dict.fromkeys(_PLAIN, ""),
    **dict.fromkeys(_TIMES, r"(?!.*%[-_0^#]*[1-9]*[EO]?n).*"),  # no line break
    **dict.fromkeys(_names(_SOCKETS, "ADDRESS_WITHOUT_PORT"), "[0-9]{0,3}"),
    **dict.fromkeys(("REQ", "RESP", "TRAILER", "REQUEST_HEADER"), _HEADERS),
    **dict.fromkeys(("RESPONSE_HEADER", "RESPONSE_TRAILER"), _HEADERS),
    **dict.fromkeys(_names("CLUSTER DYNAMIC UPSTREAM", "METADATA"), ".+"),
    **dict.fromkeys(("ENVIRONMENT", "QUERY_PARAM"), ".+"),
    **dict.fromkeys(("FILTER_STATE", "UPSTREAM_FILTER_STATE"), _STATE),
    **dict.fromkeys(("CEL", "TYPED_CEL"), _CEL),
    "COALESCE": ".+",
    "COMMON_DURATION": "[^:]+:[^:]+(:[mun]s)?",
    "GRPC_STATUS": "|CAMEL_STRING|SNAKE_STRING|NUMBER",
    "METADATA": "(DYNAMIC|CLUSTER|ROUTE|UPSTREAM_HOST|LISTENER|VIRTUAL_HOST):.+",
    "PATH": "([NW]Q(:ORIG|:PATH|:ORIG_OR_PATH)?)?",
    "PER_REQUEST_STATE": "[^:]+",
    "QUERY_PARAMS": "|ORIG|DECODED",
    "REQUESTED_SERVER_NAME": "((SNI_ONLY|SNI_FIRST|HOST_FIRST)(:ORIG|:HOST|:ORIG_OR_HOST)?)?",
    "RESPONSE_CODE_DETAILS": "|ALLOW_WHITESPACES",
}
"""By operator, the pattern of its argument; a missing one is empty."""
WITH_LENGTH: Final = frozenset(
    {
        "CEL", "COALESCE", "DYNAMIC_METADATA", "ENVIRONMENT", "FILTER_STATE", "PATH", "QUERY_PARAM",
        "QUERY_PARAMS", "REQ", "REQUEST_HEADER", "RESP", "RESPONSE_HEADER", "RESPONSE_TRAILER",
        "TRAILER", "TYPED_CEL", "UPSTREAM_FILTER_STATE",
    }
)  # fmt: skip
MAX_ARGUMENT: Final = 1024


def operator_problem(name: str, argument: str | None, length: str | None) -> str:
    """Why Envoy may reject an operator with this argument and maximum length; empty if not."""
    if name not in ARGUMENTS:
        return f"%{name[:100]}% is not a variable of Envoy"
    if length and name not in WITH_LENGTH:
        return f"%{name}% cannot have a maximum length"
    text = argument or ""
    if (
        len(text) > MAX_ARGUMENT
        or not text.isprintable()
        or not re.fullmatch(ARGUMENTS[name], text)
        or (name == "COALESCE" and not _are_alternatives(text))
    ):
        return f"the argument of %{name}% is missing, invalid or not supported"
    return ""


def _are_alternatives(text: str) -> bool:
    """Whether ``text`` is an argument of ``COALESCE``."""
    try:
        listed = json.loads(text)["operators"]
        given = [{"command": each} if isinstance(each, str) else each for each in listed]
        return bool(given and isinstance(listed, list)) and not any(
            each.keys() - {"command", "param"}
            or each["command"] in EXPRESSIONS
            or not isinstance(each.get("param", ""), str)
            or operator_problem(each["command"], each.get("param"), None)
            for each in given
        )
    except AttributeError, LookupError, RecursionError, TypeError, ValueError:
        return False


def format_problems(format_: object, unchecked: frozenset[str] = frozenset()) -> Iterator[str]:
    """Why Envoy may reject a log format: a text, or decoded JSON with texts in it."""
    waiting = [format_]
    while waiting:
        value = waiting.pop()
        if isinstance(value, dict | list):
            waiting += value.values() if isinstance(value, dict) else value
        for found in OPERATOR.finditer(value) if isinstance(value, str) else ():
            if found[0] == "%":
                yield "a percent sign that begins no variable must be written %%"
            elif found[1] and found[1] not in unchecked:
                yield from filter(None, [operator_problem(found[1], found[2], found[3])])
