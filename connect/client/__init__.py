"""Connect-native integration for asyncio: join the mesh without a sidecar proxy.

    async with join("web") as mesh:
        reader, writer = await mesh.dial("db")
        await mesh.serve(handler, "0.0.0.0", 9000)
        async with aiohttp.ClientSession(connector=MeshConnector(mesh)) as session:
            await session.get("http://api.mesh/users")
        await serve_asgi(mesh, app, "0.0.0.0", 9001)

Like a sidecar, it gets endpoints and identities from the local agent, and it evaluates intentions
with the same code.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from . import errors
from .agent import HTTPAgent
from .aiohttp_adapter import MeshConnector, serve_app
from .asgi import caller, current_mesh, serve_asgi
from .asgi_workers import Workers
from .errors import MeshFailure, NoEndpoint, NotReached, NotReady
from .mesh import Mesh, join
from .tls import Unwelcome

__all__ = [
    "HTTPAgent",
    "Mesh",
    "MeshConnector",
    "MeshFailure",
    "NoEndpoint",
    "NotReached",
    "NotReady",
    "Unwelcome",
    "Workers",
    "caller",
    "current_mesh",
    "join",
    "serve_app",
    "serve_asgi",
]

if TYPE_CHECKING:
    from .httpx_adapter import MeshTransport

    __all__ += ["MeshTransport"]  # not at run time, where `import *` must work without httpx
else:

    def __getattr__(name: str) -> type:
        if name != "MeshTransport":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        with errors.missing_extra("httpx", name):
            from .httpx_adapter import MeshTransport
        return MeshTransport
