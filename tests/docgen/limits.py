"""The figures in the tables of limits.md. The rest of that page is written by hand."""

import re

from support.markdown import ROOT

from lictor.connect.traffic import tap
from lictor.dns import aliases, server, truncation
from lictor.dns.codec import wire
from lictor.registry.hosts import invitation_rules
from lictor.registry.limits import input_limits
from lictor.registry.limits.input_limits import KIB, MIB, Limit
from lictor.registry.migration.forwarding import slots
from lictor.registry.model import hosts
from lictor.registry.model.migration import cutover, record
from lictor.registry.server.traffic import tap_targets, taps

DNS = {
    "DNS: EDNS options": f"{wire.MAX_OPTIONS}",
    "DNS: compression pointers in one name": f"{wire.MAX_POINTERS}",
    "DNS: TCP connections": (
        f"{server.MAX_CONNECTIONS:,}; {server.MAX_CONNECTIONS_PER_CLIENT} per address"
    ),
    "DNS: queries waiting for a server or recursor": f"{server.MAX_WAITING:,}",
    "DNS: queries waiting on one TCP connection": f"{server.MAX_PIPELINED}",
    "DNS: answers of one reply": (
        f"{truncation.MAX_TCP_ANSWERS:,}; {truncation.MAX_TCP_SRV_ANSWERS:,} SRV records"
    ),
    "DNS: aliases to services or prepared queries that one reply follows": (
        f"{aliases.MAX_LISTED_ALIASES}, in chains of {aliases.MAX_CHAIN}"
    ),
}

ROUTES = {
    "Taps of a datacenter": f"{taps.MAX_TAPS}",
    "Taps of a service": f"{tap.MAX_PROXY_TAPS}; {taps.MAX_OWNER_TAPS} per token",
    "Rate of a tap": f"{tap.MAX_RATE} requests a second",
    "Rate of all taps": f"{taps.TOTAL_RATE:,} requests a second",
    "Instances of a tap": f"{tap_targets.MAX_TARGETS}",
    "Each filter of a tap": f"{tap.MAX_TEXT} characters",
    "Invitation: `Name`": f"{hosts.MAX_NAME} characters",
    "Invitation: `MaxHosts`": f"{invitation_rules.MAX_HOSTS:,}",
    "Invitation: `Addresses`": f"{invitation_rules.MAX_ADDRESSES}",
    "Invitation: `BootstrapExpect`": f"{invitation_rules.MAX_BOOTSTRAP_EXPECT}",
    "Invitation: `RemoveAfter`": f"at least {invitation_rules.MIN_REMOVE_AFTER} s, or 0",
    "Migration: `max-stale`": f"1 s to {record.LONGEST_MAX_STALE / 3600:g} h",
    "Migration: `MaxHoldSeconds` of a cutover": f"{cutover.MAX_HOLD:g}",
    "Migration: wait of a forwarded request for a connection to Consul": (
        f"{slots.MAX_QUEUE_TIME:g} s"
    ),
}


def amount(limit: Limit) -> str:
    if limit.unit == "bytes":
        if limit.maximum % MIB == 0:
            return f"{limit.maximum // MIB} MiB"
        if limit.maximum % KIB == 0:
            return f"{limit.maximum // KIB:,} KiB"
    return f"{limit.maximum:,} {limit.unit}"


def page() -> str:
    text = (ROOT / "docs/reference/limits.md").read_text(encoding="utf-8")
    declared = (each for each in vars(input_limits).values() if isinstance(each, Limit))
    for name, figure in ({each.what: amount(each) for each in declared} | DNS | ROUTES).items():
        row = rf"^\| {re.escape(name)} \|[^|]*\|"
        text, found = re.subn(row, f"| {name} | {figure} |", text, flags=re.MULTILINE)
        assert found == 1, f"docs/reference/limits.md needs one row for: {name}"
    return text
