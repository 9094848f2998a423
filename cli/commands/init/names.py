"""Which host names the CA of ``lictor init`` may certify."""

from __future__ import annotations

from lictor.registry.hosts.certificate_names import is_permitted, name_constraints
from lictor.registry.hosts.certificates import constraints_of

from .inventory import DOMAIN, Host, Inventory


def first_constraints(inventory: Inventory) -> list[str]:
    """Those of a new CA. They include the hosts' domains, where later hosts usually are."""
    names = (host.address.lower().rstrip(".") for host in inventory.hosts if not host.ip)
    domains = (name.partition(".")[2] if name.count(".") > 1 else name for name in names)
    return sorted({*name_constraints(), *domains})


def substitute_name(host: Host, authority: bytes | None) -> str:
    """The name by which ``host`` is verified if the CA cannot certify its own; otherwise empty."""
    if host.ip or is_permitted(host.address, constraints_of(authority or b"")):
        return ""
    return f"{host.role}.{host.datacenter}.{DOMAIN}"
