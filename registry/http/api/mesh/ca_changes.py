"""Applies a CA configuration, and tells the caller if that rotated the root."""

from __future__ import annotations

import json

import structlog

from lictor.registry.errors import Unavailable
from lictor.registry.http.routing.outcomes import Empty, Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.model.questions.mesh import ReadCARoots
from lictor.registry.model.records import CAConfiguration, CARoot
from lictor.registry.model.responses import CARoots

from .entry_warnings import HEADER

log = structlog.get_logger("http")


async def configure_with_warnings(request: Request, desired: CAConfiguration) -> Reply[Empty]:
    """Apply ``desired``. The reply has a warning if another root is then active."""
    before = await _active_root(request)
    await request.server.configure_authority(desired, request.origin)
    try:
        after = await _active_root(request)
    except Unavailable as error:  # the change has committed, so the request must not fail
        log.warning("ca roots not read after a change", error=str(error))
        return _warning("the servers did not say whether this change rotated the root")
    if before is None or after is None or after.id == before.id:
        return Reply()
    key = f"{after.private_key_bits}-bit {after.private_key_type.upper()} key"
    return _warning(f"this change rotated the root; the new root has a {key}")


async def _active_root(request: Request) -> CARoot | None:
    roots: CARoots = (await request.server.read(ReadCARoots())).value
    return next((root for root in roots.roots or () if root.active), None)


def _warning(text: str) -> Reply[Empty]:
    return Reply(headers={HEADER: json.dumps([text])})
