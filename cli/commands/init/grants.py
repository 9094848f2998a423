"""The tokens of a cluster, each with the least permissions for its job. Sans-IO."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from lictor.registry.model.acl import MANAGEMENT_ID, METRICS_POLICY

from .inventory import Inventory, Token

REPLICATION_POLICY: Final = "lictor-replication"
POLICIES: Final = {
    METRICS_POLICY: (
        'agent_prefix "" { policy = "read" }\n'
        'service_prefix "" { policy = "read" intentions = "deny" }'
    ),
    REPLICATION_POLICY: 'acl = "write"',
}
"""Rules by policy name."""
_PURPOSES: Final = {
    "management": "Management",
    "metrics": "Metrics",
    "replication": "Replication to {}",
    "agent": "Agent {}",
    "dns": "DNS of {}",
}


def description(kind: str, owner: str = "") -> str:
    """A token's description. It never changes: adoption finds the tokens of releases by it."""
    return f"{_PURPOSES[kind].format(owner)} (lictor init)"


def tokens(inventory: Inventory) -> Iterator[dict[str, Any]]:
    """The body of ``PUT /v1/acl/token`` for each token."""
    yield _body(inventory.metrics, description("metrics"), Policies=[{"Name": METRICS_POLICY}])
    for datacenter, token in inventory.replication.items():
        yield _body(
            token, description("replication", datacenter), Policies=[{"Name": REPLICATION_POLICY}]
        )
    for host in inventory.hosts:
        node = {"NodeName": host.name, "Datacenter": host.datacenter}
        yield _body(host.agent, description("agent", host.name), NodeIdentities=[node])
        dns = {"TemplateName": "builtin/dns"}
        yield _body(host.dns, description("dns", host.name), TemplatedPolicies=[dns])


def management(token: Token) -> dict[str, Any]:
    """The body for a new management token."""
    return _body(token, description("management"), Policies=[{"ID": MANAGEMENT_ID}])


def _body(token: Token, text: str, **links: object) -> dict[str, Any]:
    return {
        "AccessorID": token.accessor,
        "SecretID": token.secret,
        "Description": text,
        **links,
    }
