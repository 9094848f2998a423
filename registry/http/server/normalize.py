"""Rewrites request heads that Go accepts and httptools refuses, so that httptools can parse them.

These are: any method, bare LF line endings, folded headers, a ``Content-Length`` that is repeated
or comes with chunked encoding, non-ASCII bytes in the target (``curl`` does not escape them), and
an ``Upgrade`` header, which is ignored.

Source: observed on Consul 1.8.7.
"""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import quote

TOKEN: Final = rb"[!#$%&'*+\-.^_`|~0-9A-Za-z]{1,32}+"
"""The pattern of a method."""

_METHOD: Final = re.compile(TOKEN)
_ASCII: Final = bytes(range(128))
_CHUNKED: Final = re.compile(rb"transfer-encoding:[ \t]*+chunked", re.IGNORECASE)


def normalize_head(head: bytes) -> tuple[str, bytes]:
    """The method of the complete ``head``, and the head with ``PUT`` in its place.

    Raises:
        ValueError: it has no method.
    """
    first, *lines = [line.removesuffix(b"\r") for line in head.split(b"\n")[:-2]]
    method, _, rest = first.partition(b" ")
    if not _METHOD.fullmatch(method):
        raise ValueError("malformed method")
    first = b"PUT " + quote(rest, safe=_ASCII).encode()
    return method.decode(), b"\r\n".join([first, *_unambiguous(_unfolded(lines)), b"", b""])


def _unfolded(lines: list[bytes]) -> list[bytes]:
    """The header ``lines`` with folded ones joined, and without trailing white space."""
    headers: list[list[bytes]] = []
    for line in lines:
        if headers and line[:1] in {b" ", b"\t"}:
            headers[-1].append(line.strip(b" \t"))
        else:
            headers.append([line])
    return [b" ".join(parts).rstrip(b" \t") for parts in headers]


def _unambiguous(lines: list[bytes]) -> list[bytes]:
    """``lines`` without ``Upgrade``, and without a length that is a duplicate or overridden.

    Conflicting lengths stay, and httptools refuses them.
    """
    kept, lengths = [], set()
    chunked = any(map(_CHUNKED.fullmatch, lines))
    for line in lines:
        name, colon, value = line.lower().partition(b":")
        if name == b"content-length" and (length := value.strip(b" \t")).isdigit():
            is_redundant = length in lengths or (chunked and not lengths)
            lengths.add(length)
            if is_redundant:
                continue
        if name + colon != b"upgrade:":
            kept.append(line)
    return kept
