"""Names the services whose traffic a change of protocols would break."""

from __future__ import annotations

from typing import Any

from lictor.cli.api.protocols import read_traffic
from lictor.client.errors import NotFound, Refused
from lictor.client.http.blocking import HTTPClient
from lictor.connect.discovery.compiler import declared_protocol
from lictor.connect.discovery.config_entries import GLOBAL
from lictor.connect.traffic.protocols import change_warning
from lictor.process.errors import error_prefix

from .entries import parsed
from .model import Draft

OWN, SHARED = "service-defaults", "proxy-defaults"


def protocol_warnings(agent: HTTPClient, draft: Draft) -> list[str]:
    """The warnings for ``draft``. Raises Failure if the agent does not answer."""
    changed = {(kind, name.lower()): document for (kind, name), document in draft.items()}
    with error_prefix("Error checking the protocols of the traffic"):
        try:
            affected = [
                each
                for each in read_traffic(agent).protocols
                if (SHARED, GLOBAL) in changed or (OWN, each.service.lower()) in changed
            ]
            documents: Draft = {
                (kind, each["Name"].lower()): each
                for kind in ((OWN, SHARED) if affected else ())
                for each in agent.get(f"/v1/config/{kind}", {"durations": "text"}).decode(
                    list[dict[str, Any]]
                )
            } | changed
        except NotFound:
            return []  # Consul has no traffic figures
        except Refused as error:
            return [f"the change was not checked against the protocols of the traffic: {error}"]
    shared: Any = parsed(documents.get((SHARED, GLOBAL)))
    found = []
    for each in affected:
        own: Any = parsed(documents.get((OWN, each.service.lower())))
        found.append(change_warning(each, declared_protocol(own, shared)))
    return list(filter(None, found))
