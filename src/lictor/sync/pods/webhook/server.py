"""The webhook's HTTPS server: ``POST /admit`` for the API server, and the kubelet's probes."""

from __future__ import annotations

import asyncio
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from http import HTTPStatus
from typing import Any, Final

import msgspec
from aiohttp import web

from lictor.connect.units.labels import Unusable
from lictor.runtime.interfaces import Clock
from lictor.sync.errors import KubernetesError
from lictor.sync.pods.admission import Context, admit
from lictor.sync.pods.json_patch import Object
from lictor.sync.term import log

from . import lookup
from .api import MAX_OBJECT, ApiServer
from .trust import Trust

DEADLINE: Final = 8.0
"""Seconds for one request. The API server waits for 10."""
MAX_REVIEWS: Final = 32
"""How many requests are read and decided at once, which bounds the memory."""
IDLE_TIMEOUT: Final = 120.0
"""Longer than the API server's 90 s, so that no request meets a connection that is closing."""


class _Request(msgspec.Struct):
    uid: str
    namespace: str
    object: dict[str, Any]


class _Review(msgspec.Struct):
    request: _Request


class Webhook:
    """Answers reviews of new pods. Their init container gets ``image``."""

    def __init__(self, api: ApiServer, clock: Clock, *, image: str) -> None:
        self._api, self._clock, self._image = api, clock, image
        self._turns = asyncio.Semaphore(MAX_REVIEWS)

    async def review(self, request: web.Request) -> web.Response:
        """Answer an ``AdmissionReview``. After an HTTP error, the API server refuses the pod."""
        try:
            async with self._clock.timeout(DEADLINE), self._turns:
                asked = msgspec.json.decode(await request.read(), type=_Review).request
                response = await self._decide(asked) | {"uid": asked.uid}
        except (msgspec.DecodeError, RecursionError) as error:
            raise web.HTTPBadRequest(text=f"The body is no AdmissionReview: {error}") from error
        except TimeoutError as error:
            log.warning("gave up a review", seconds=DEADLINE)
            raise web.HTTPServiceUnavailable(text="The review took too long.") from error
        review = {"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview"}
        return web.json_response(review | {"response": response})

    async def _decide(self, asked: _Request) -> Object:
        known = Context(namespace=asked.namespace, image=self._image)
        try:
            context = await lookup.complete(known, asked.object, self._api)
            patch, warnings = admit(asked.object, context)
        except Unusable as error:
            return _refusal(HTTPStatus.BAD_REQUEST, f"the pod cannot join the mesh: {error}")
        except KubernetesError as error:
            log.warning("failed to look up a pod", namespace=asked.namespace, error=str(error))
            message = f"the pod's namespace, account or owner cannot be read: {error}"
            return _refusal(HTTPStatus.SERVICE_UNAVAILABLE, message)
        change = {"patchType": "JSONPatch", "patch": b64encode(msgspec.json.encode(patch)).decode()}
        return {"allowed": True, "warnings": warnings} | (change if patch else {})


def _refusal(status: int, message: str) -> Object:
    return {"allowed": False, "status": {"code": status, "message": message}}


@asynccontextmanager
async def serving(
    webhook: Webhook, trust: Trust, host: str | None, port: int
) -> AsyncIterator[int]:
    """Serve during the block, and yield the port. A ``host`` of ``None`` stands for all."""

    async def live(_: web.Request) -> web.Response:
        return web.Response(text="alive\n")

    async def ready(_: web.Request) -> web.Response:
        if not trust.rotation.is_trusted:
            raise web.HTTPServiceUnavailable(text="The API server does not trust this replica.\n")
        return web.Response(text="ready\n")

    app = web.Application(client_max_size=MAX_OBJECT)
    app.router.add_post("/admit", webhook.review)
    app.router.add_get("/live", live)
    app.router.add_get("/ready", ready)
    runner = web.AppRunner(
        app,
        access_log=None,
        auto_decompress=False,
        keepalive_timeout=IDLE_TIMEOUT,
        shutdown_timeout=DEADLINE,
    )
    await runner.setup()
    try:
        await web.TCPSite(runner, host, port, ssl_context=trust.tls).start()
        yield runner.addresses[0][1]
    finally:
        await runner.cleanup()
