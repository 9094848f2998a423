"""The mesh entry's ``RequestNormalization``, applied before a request is authorized. Pure."""

from __future__ import annotations

import re
from typing import Final

from msgspec.structs import replace

from lictor.connect.discovery.config_entries import RequestNormalization
from lictor.connect.intentions.paths import Target, read

from .interfaces import Refused
from .parser import RequestHead

_ESCAPED_SLASH: Final = re.compile("%2F|%5C", re.IGNORECASE)
_SLASHES: Final = re.compile("//+")


def normalize(
    settings: RequestNormalization, head: RequestHead, target: Target
) -> tuple[RequestHead, Target] | Refused:
    """The request as ``settings`` change it, or the reply to it."""
    underscores = settings.headers_with_underscores_action
    if underscores in {"REJECT_REQUEST", "DROP_HEADER"}:
        kept = tuple(field for field in head.headers if "_" not in field[0])
        if underscores == "REJECT_REQUEST" and kept != head.headers:
            return _bad_request("a header name contains an underscore")
        head = replace(head, headers=kept)
    path, action = target.raw or target.path, settings.path_with_escaped_slashes_action
    if _ESCAPED_SLASH.search(path):
        if action == "REJECT_REQUEST":
            return _bad_request("the path contains an escaped slash")
        if action in {"UNESCAPE_AND_REDIRECT", "UNESCAPE_AND_FORWARD"}:
            path = _ESCAPED_SLASH.sub(lambda found: chr(int(found[0][1:], 16)), path)
        if action == "UNESCAPE_AND_REDIRECT":
            # one leading slash, or the location would name another host
            location = ("Location", "/" + path.lstrip("/\\") + target.query)
            return Refused(307, "", "redirected", "the path has an escaped slash", (location,))
    if settings.merge_slashes:
        path = _SLASHES.sub("/", path)
    if settings.insecure_disable_path_normalization:
        return head, Target(path, target.query, target.authority)
    result = read(path + target.query, method=head.method, lenient=True)
    if result.ambiguous and action == "KEEP_UNCHANGED":
        # the operator has said how escaped slashes are read; other ambiguities remain
        others = read(_ESCAPED_SLASH.sub("x", path), method=head.method, lenient=True)
        result = replace(result, ambiguous=others.ambiguous)
    return head, replace(result, authority=target.authority)


def _bad_request(reason: str) -> Refused:
    return Refused(400, reason, "malformed", reason)
