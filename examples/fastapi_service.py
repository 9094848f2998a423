"""A FastAPI service in the mesh, without a sidecar.

    lictor agent -dev &
    python examples/fastapi_service.py

It finds its agent and token in ``CONSUL_HTTP_ADDR`` and ``CONSUL_HTTP_TOKEN``. Other services call
it as ``http://orders.mesh/``, as far as its intentions allow. Ctrl-C or SIGTERM deregisters it and
lets open requests finish.
"""

import asyncio
import signal
from typing import Annotated

import httpx
from fastapi import Depends, FastAPI, HTTPException, Request

from lictor.connect.client import MeshTransport, caller, join, serve_asgi

HOST = "127.0.0.1"
"""Use an address that other nodes can reach, if the callers run there."""

app = FastAPI()


def calling_service(request: Request) -> str:
    """The name in the caller's certificate."""
    return caller(request.scope).service


@app.get("/orders/{number}")
async def read_order(
    number: int, by: Annotated[str, Depends(calling_service)]
) -> dict[str, object]:
    """Return an order."""
    return {"number": number, "read_by": by}


@app.get("/stock/{item}")
async def read_stock(item: int, request: Request) -> int:
    """Ask the service ``stock``, which sees ``orders`` as its caller."""
    client: httpx.AsyncClient = request.app.state.client
    try:
        response = (await client.get(f"http://stock.mesh/items/{item}")).raise_for_status()
    except httpx.HTTPError as error:
        raise HTTPException(502, f"stock: {error}") from error
    return int(response.text)


async def main() -> None:
    """Serve until a signal arrives."""
    stopping = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, stopping.set)

    async with join("orders") as mesh:
        app.state.client = httpx.AsyncClient(transport=MeshTransport(mesh))
        mesh.on_close(app.state.client.aclose)  # runs after the last request
        listener = await serve_asgi(mesh, app, HOST, 0)
        await mesh.register(listener.address[1], address=HOST, ttl=10, tags=["v1"])
        await stopping.wait()


if __name__ == "__main__":
    asyncio.run(main())
