"""``/ready`` and ``/metrics`` over HTTP. They need no token, so they show no names or errors."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager

from aiohttp import web
from prometheus_client import CONTENT_TYPE_LATEST, generate_latest

from .errors import SyncError
from .health import Health


@contextmanager
def listening(host: str, port: int, health: Health) -> Iterator[None]:
    """Serve in another thread during the block. An empty host stands for all. Raises SyncError."""

    async def ready(_: web.Request) -> web.Response:
        lines = [f"{reason}\n" for reason in health.answer_probe()]
        return web.Response(status=503 if lines else 200, text="".join(lines) or "ready\n")

    async def metrics(_: web.Request) -> web.Response:
        body = generate_latest(health.metrics.registry)
        return web.Response(body=body, headers={"Content-Type": CONTENT_TYPE_LATEST})

    app = web.Application()
    app.router.add_get("/ready", ready)
    app.router.add_get("/health/ready", ready)  # consul-k8s's path
    app.router.add_get("/metrics", metrics)
    runner = web.AppRunner(app, access_log=None, shutdown_timeout=1, keepalive_timeout=75)
    with closing(asyncio.new_event_loop()) as loop, ExitStack() as stack:
        loop.run_until_complete(runner.setup())
        stack.callback(lambda: loop.run_until_complete(runner.cleanup()))
        try:
            loop.run_until_complete(web.TCPSite(runner, host or None, port).start())
        except (OSError, ValueError) as error:
            raise SyncError(f"cannot listen on {host}:{port}: {error}") from error
        thread = threading.Thread(target=loop.run_forever, name="listener", daemon=True)
        thread.start()
        stack.callback(thread.join)
        stack.callback(loop.call_soon_threadsafe, loop.stop)
        yield
