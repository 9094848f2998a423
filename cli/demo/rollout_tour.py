"""The demo's step in which a bad release undoes itself."""

from __future__ import annotations

from typing import Any, Final

from lictor.client.errors import NotFound
from lictor.process.errors import Failure

from .context import NEW_VERSION
from .load import loading
from .mesh_tour import MeshTour
from .narrator import say, show

RESOLVER: Final = "/v1/config/service-resolver/api"
REJECTED: Final = 2
"""The exit code of a rollout whose step failed."""


def show_rollout(mesh: MeshTour) -> None:
    """Release a replica of api that fails. Raises Failure unless it is tried and rolled back."""
    context, canary = mesh.context, mesh.replicas[-1]
    try:
        context.client.get("/v1/lictor/traffic/subsets")
    except NotFound:
        say("Left out: the rollout, because these agents have no figures by subset.")
        return
    context.title(
        "A bad release undoes itself",
        f"{canary.identity} runs {NEW_VERSION}, which passes its health check but fails requests.",
    )
    show(f"curl -X POST {context.url(canary)}/fail")
    canary.failing = True
    with loading(context.url(mesh.web)):
        code = context.run("rollout", "api", f"-to={NEW_VERSION}", negative=True)
    if code != REJECTED:
        raise Failure(f"The rollout ended with exit code {code}, without rejecting {NEW_VERSION}.")
    context.run("rollout", "api")
    show(f"curl -X POST {context.url(canary)}/mend")
    canary.failing = False
    index = context.client.get(RESOLVER).decode(dict[str, Any])["ModifyIndex"]
    plain = {"Kind": "service-resolver", "Name": "api"}
    context.client.put("/v1/config", {"cas": str(index)}, body=plain)
    say("The resolver is reset, so that all three instances share the traffic again.")
    mesh.wait_for_replicas()
