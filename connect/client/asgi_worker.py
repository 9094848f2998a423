"""A worker process of ``serve_asgi``. ``asgi_workers.py`` starts it, and describes the protocol."""

from __future__ import annotations

import asyncio
import signal
import socket
import sys
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from itertools import count
from pkgutil import resolve_name

import msgspec
import uvloop

from .asgi import Application, Receive, Scope, Send, serve_here
from .asgi_workers import DEREGISTERED, READY, SPENT, Assignment
from .mesh import rejoin
from .shared_socket import accept_from, inherited


def main() -> None:
    """Serve until the parent says otherwise, or is gone."""
    signal.signal(signal.SIGINT, lambda *_: None)  # Ctrl-C is for the parent, to deregister first
    control, bound = (inherited(int(each)) for each in sys.argv[1:])
    with control.makefile("rb", buffering=0) as lines:
        line = lines.readline()
    if not line:
        return
    assignment = msgspec.json.decode(line, type=Assignment)
    sys.path[:] = assignment.import_path
    app = resolve_name(assignment.app)  # before the loop runs: an import may start its own
    app = app() if assignment.options.get("factory") else app
    if not callable(app):
        raise TypeError(f"{assignment.app} is not an ASGI application")
    uvloop.run(_serve(app, assignment, control, bound))


async def _serve(
    app: Application, assignment: Assignment, control: socket.socket, bound: socket.socket
) -> None:
    lines, parent = await asyncio.open_unix_connection(sock=control)

    def tell(line: bytes) -> None:
        if not parent.is_closing():
            parent.write(line)

    options = assignment.options
    with closing(parent):
        async with rejoin(assignment.membership) as mesh:
            if limit := options.get("limit_max_requests"):
                limit += mesh.runtime.rng.randint(0, options.get("limit_max_requests_jitter", 0))
                app = _counting(app, limit, partial(tell, SPENT))
            await serve_here(
                mesh, app, partial(accept_from, bound), assignment.drain_timeout, options
            )
            # systemd signals every process at once, but the parent must deregister first.
            asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, tell, SPENT)
            tell(READY)
            with suppress(ConnectionError):
                if await lines.readline() == DEREGISTERED:
                    await mesh.drain.wait_for_callers()


def _counting(app: Application, limit: int, on_limit: Callable[[], None]) -> Application:
    numbers = count(1)

    async def counted(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "lifespan" and next(numbers) == limit:
            on_limit()
        await app(scope, receive, send)

    return counted


if __name__ == "__main__":
    main()
