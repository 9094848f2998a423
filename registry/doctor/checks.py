"""The table of checks. A code never changes; a check's docstring is its title."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, Literal, TypeAlias

from . import cluster, federation, gateways, mesh, remote_upstreams
from .facts import CheckResult, Facts, Finding, Skipped

Check: TypeAlias = Callable[[Facts], Iterable[Finding]]

MAX_FINDINGS: Final = 50
"""Findings that are listed for one check."""

CHECKS: Final[dict[str, dict[str, Check]]] = {
    "servers": {
        "raft-no-leader": cluster.no_leader,
        "raft-quorum-margin": cluster.quorum_margin,
        "raft-even-voters": cluster.even_voters,
        "server-unreachable": cluster.unreachable_servers,
        "server-lagging": cluster.lagging_servers,
        "server-storage-fault": cluster.storage_faults,
        "server-log-diverged": cluster.diverged_logs,
    },
    "agents": {
        "member-failed": cluster.failed_members,
        "foreign-cluster": cluster.foreign_agents,
        "version-skew": cluster.version_skew,
    },
    "security": {
        "server-port-open": cluster.open_server_ports,
        "http-api-open": cluster.open_apis,
        "script-checks-open": cluster.remote_script_checks,
    },
    "certificates": {
        "agent-certificate-expiring": cluster.agent_certificates,
        "ca-not-initialized": mesh.uninitialized_ca,
        "ca-root-expiring": mesh.root_certificate,
        "ca-intermediate-expiring": federation.intermediate_certificates,
        "proxy-certificate-expiring": mesh.proxy_certificates,
        "certificate-not-yet-valid": mesh.postdated_certificates,
    },
    "services": {
        "service-no-healthy-instance": mesh.unhealthy_services,
    },
    "mesh": {
        "upstream-denied": mesh.denied_upstreams,
        "upstream-not-found": mesh.missing_upstreams,
        "gateway-entry-invalid": gateways.invalid_entries,
        "gateway-denied": gateways.denied_backends,
        "proxy-unsupported-setting": mesh.unsupported_settings,
        "proxy-rejected-config": mesh.rejected_configuration,
    },
    "datacenters": {
        "datacenter-unreachable": federation.unreachable_datacenters,
        "primary-mismatch": federation.different_primaries,
        "trust-domain-mismatch": federation.different_trust_domains,
        "datacenter-not-federated": federation.unfederated_secondaries,
        "replication-halted": federation.halted_streams,
        "replication-failing": federation.failing_streams,
        "replication-lagging": federation.lagging_streams,
        "upstream-datacenter-unknown": remote_upstreams.unknown_datacenters,
        "upstream-datacenter-untrusted": remote_upstreams.untrusted_datacenters,
        "mesh-gateway-missing": remote_upstreams.missing_gateways,
    },
}
"""By group and code."""


def run_checks(facts: Facts) -> list[CheckResult]:
    """The result of every check, in the order of :data:`CHECKS`."""
    return [
        _run(group, code, check, facts)
        for group, checks in CHECKS.items()
        for code, check in checks.items()
    ]


def _run(group: str, code: str, check: Check, facts: Facts) -> CheckResult:
    status: Literal["ok", "warning", "error", "skipped"]
    findings: list[Finding] = []
    status, reason = "ok", ""
    try:
        for finding in check(facts):
            findings.append(finding)  # noqa: PERF402 - those before a Skipped count
    except Skipped as skipped:
        status, reason = "skipped", str(skipped)
    if findings:
        findings.sort(key=lambda finding: finding.severity != "error")
        status = findings[0].severity
    return CheckResult(
        code=code,
        group=group,
        title=(check.__doc__ or code).rstrip("."),
        status=status,
        findings=tuple(findings[:MAX_FINDINGS]),
        omitted=max(0, len(findings) - MAX_FINDINGS),
        reason=reason,
    )
