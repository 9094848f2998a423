"""What is synced, and under which names. Source of the defaults: consul-k8s, ``sync-catalog``."""

from __future__ import annotations

import re
from typing import Final

import msgspec

from lictor.registry.compat import durations
from lictor.registry.model.sync_status import prefix_of

LABEL: Final = re.compile(r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?")
"""A DNS label in lower case. Source: RFC 1123."""

SHARED_NAME: Final = re.compile(rf"({LABEL.pattern}/)?([\w.-]{{1,253}}|\*)")

NODE_ADDRESS_TYPES: Final = {
    "ExternalOnly": ("ExternalIP",),
    "ExternalFirst": ("ExternalIP", "InternalIP"),
    "InternalOnly": ("InternalIP",),
}
"""For each NodePort sync type, the types of node address in order of preference."""


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """The flags of ``lictor sync kubernetes``. Raises ValueError for a bad one."""

    to_consul: bool = True
    to_k8s: bool = True
    cluster_id: str = ""
    consul_node_name: str = "k8s-sync"
    consul_k8s_tag: str = "k8s"
    consul_service_prefix: str = ""
    consul_domain: str = "consul"
    k8s_default_sync: bool = True
    k8s_service_prefix: str = ""
    k8s_source_namespace: str = ""
    k8s_write_namespace: str = "default"
    allow_k8s_namespace: tuple[str, ...] = ()
    deny_k8s_namespace: tuple[str, ...] = ()
    add_k8s_namespace_suffix: bool = False
    sync_clusterip_services: bool = True
    sync_lb_services_endpoints: bool = False
    node_port_sync_type: str = "ExternalOnly"
    allow_shared_name: tuple[str, ...] = ()
    critical_after: float = 0.0

    def __post_init__(self) -> None:
        if self.critical_after < 0:
            raise ValueError("-critical-after must not be negative")
        if not all(map(SHARED_NAME.fullmatch, self.allow_shared_name)):
            raise ValueError("-allow-shared-name must be NAME or NAMESPACE/NAME; NAME may be *")
        if not (self.to_consul or self.to_k8s):
            raise ValueError("-to-consul and -to-k8s are both false, so there is nothing to sync")
        if self.node_port_sync_type not in NODE_ADDRESS_TYPES:
            raise ValueError(f"-node-port-sync-type must be one of {', '.join(NODE_ADDRESS_TYPES)}")
        if not self.consul_k8s_tag:
            raise ValueError("-consul-k8s-tag must not be empty: it prevents a loop")
        if self.k8s_source_namespace and self.allow_k8s_namespace:
            raise ValueError("-allow-k8s-namespace has no effect with -k8s-source-namespace")
        labels = {
            "cluster-id": [self.cluster_id or "a"],
            "consul-node-name": [self.consul_node_name.lower()],
            "consul-domain": self.domain.split("."),
            "consul-service-prefix": [f"{self.consul_service_prefix.lower()}a"],
            "k8s-service-prefix": [f"{self.k8s_service_prefix.lower()}a"],
            "k8s-source-namespace": [self.k8s_source_namespace or "a"],
            "k8s-write-namespace": [self.k8s_write_namespace],
            "allow-k8s-namespace": [name for name in self.allow_k8s_namespace if name != "*"],
            "deny-k8s-namespace": list(self.deny_k8s_namespace),
        }
        for flag, values in labels.items():
            if not all(map(LABEL.fullmatch, values)):
                raise ValueError(
                    f"-{flag} must fit a DNS label: up to 63 lower-case letters, digits and"
                    " inner dashes"
                )

    @property
    def domain(self) -> str:
        """The catalog's DNS domain, as Kubernetes takes it."""
        return self.consul_domain.lower().removesuffix(".")

    @property
    def key_prefix(self) -> str:
        """The prefix of this sync's keys."""
        return prefix_of(self.consul_node_name, self.cluster_id)

    @property
    def lock_name(self) -> str:
        """The lock that the copies of this sync share."""
        return self.key_prefix.removesuffix("/")

    def flags(self) -> dict[str, str]:
        """The values by flag, as text that is equal if they mean the same."""
        values = msgspec.structs.asdict(self) | {"consul_domain": self.domain}
        if "*" in self.allow_k8s_namespace:
            values["allow_k8s_namespace"] = ()
        return {name.replace("_", "-"): _text(value) for name, value in values.items()}

    def may_share(self, namespace: str, name: str) -> bool:
        """Whether the operator lets ``namespace`` share ``name``, which is in lower case."""
        forms = "*", name, f"{namespace}/*", f"{namespace}/{name}"
        return any(each.lower() in forms for each in self.allow_shared_name)

    def allows(self, namespace: str) -> bool:
        """Whether the Services of ``namespace`` may be synced to the catalog."""
        if namespace in self.deny_k8s_namespace:
            return False
        if self.k8s_source_namespace:
            return namespace == self.k8s_source_namespace
        return not self.allow_k8s_namespace or bool({"*", namespace} & {*self.allow_k8s_namespace})


def _text(value: str | float | tuple[str, ...]) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, int | float):
        return durations.format(value)
    return value if isinstance(value, str) else ",".join(sorted(set(value)))
