"""``/v1/lictor/mesh-root``: rotate the mesh's root, and retire the old one."""

from __future__ import annotations

from typing import Final

from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.mesh_rotation import MeshRotation
from lictor.registry.model.operator.mesh import ReadMeshRotation, RetireMeshRoots, RotateMeshRoot
from lictor.registry.model.operator.union import AnyOperatorRequest

ACL: Final = "operator:write,agent:read"

route = RouteTable(
    "lictor",
    {
        "root": ("string", "Rotate only if the active root has this ID."),
        "close-connections": ("flag", "Close all mesh connections when the old root is retired."),
        "force": ("flag", "Retire the roots although leaves may still need them."),
    },
    since="lictor",
    forward="all",
    namespaced=False,
)


@route("GET", "/v1/lictor/mesh-root", acl=ACL)
async def read_mesh_rotation(request: Request) -> Reply[MeshRotation]:
    """Read the progress of the root's rotation in all datacenters."""
    return await _operate(request, ReadMeshRotation())


@route("PUT", "/v1/lictor/mesh-root/rotate", acl=ACL, query=("root", "close-connections"))
async def rotate_mesh_root(request: Request) -> Reply[MeshRotation]:
    """Create a new root with the current settings, unless a rotation is running."""
    closes = request.is_on("close-connections")
    return await _operate(
        request, RotateMeshRoot(request.query.get("root"), request.origin, closes)
    )


@route("PUT", "/v1/lictor/mesh-root/retire", acl=ACL, query=("force",))
async def retire_mesh_roots(request: Request) -> Reply[MeshRotation]:
    """Stop trusting the replaced roots, if ``Waiting`` and ``Down`` are empty."""
    is_forced = request.is_on("force")
    return await _operate(request, RetireMeshRoots(is_forced, request.origin))


async def _operate(request: Request, operation: AnyOperatorRequest) -> Reply[MeshRotation]:
    check_datacenter(request.query, request.config.datacenter)
    return Reply.of(await request.server.operate(operation))
