"""Runs the webhook in a pod of the Helm chart. The argument is Lictor's image."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from contextlib import suppress
from typing import Final

from yarl import URL

import lictor.process.structlog_import  # noqa: F401
from lictor.process.log_output import LOGS
from lictor.runtime.kubeconfig import SERVICE_ACCOUNT
from lictor.runtime.system import SystemClock

from .api import ApiServer
from .server import Webhook, serving
from .trust import Trust

PORT: Final = 8443


async def main(image: str) -> None:
    """Serve until SIGTERM, and then finish the open requests."""
    clock = SystemClock()
    LOGS.configure("info", json=False, wall=clock.wall)
    host, port = (os.environ[f"KUBERNETES_SERVICE_{it}"] for it in ("HOST", "PORT"))
    api = ApiServer(str(URL.build(scheme="https", host=host, port=int(port))), SERVICE_ACCOUNT)
    trust = Trust(api, (SERVICE_ACCOUNT / "namespace").read_text("ascii"), clock)
    async with serving(Webhook(api, clock, image=image), trust, None, PORT):
        renewing = asyncio.create_task(trust.run())
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, renewing.cancel)
        with suppress(asyncio.CancelledError):
            await renewing


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
