"""The demo's step in which a bad release undoes itself."""

from __future__ import annotations

from typing import Final

from lictor.client.errors import NotFound
from lictor.process.errors import Failure

from .load import loading
from .mesh_tour import MeshTour
from .narrator import say, show

INSTANCE: Final = "Service.Proxy.DestinationServiceID"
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
        f"{canary.identity} plays a version v2 that passes its health check but fails requests.",
    )
    before = context.client.get(RESOLVER).body
    subsets = {
        "v1": {"Filter": f"{INSTANCE} != `{canary.identity}`"},
        "v2": {"Filter": f"{INSTANCE} == `{canary.identity}`"},
    }
    entry = {"Kind": "service-resolver", "Name": "api", "DefaultSubset": "v1", "Subsets": subsets}
    context.run("config write", str(mesh.write(entry, "versions.json")))
    show(f"curl -X POST {context.url(canary)}/fail")
    canary.failing = True
    with loading(context.url(mesh.web)):
        code = context.run("rollout", "api", "-to=v2", "-steps=10,50,100", negative=True)
    if code != REJECTED:
        raise Failure(f"The rollout ended with exit code {code}, without rejecting v2.")
    show(f"curl -X POST {context.url(canary)}/mend")
    canary.failing = False
    context.client.put("/v1/config", body=before)
    say("The former resolver is back, so that all three instances share the traffic again.")
