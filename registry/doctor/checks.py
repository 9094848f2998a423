"""The table of checks. A code never changes; a check's docstring is its title if it passes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from typing import Final, Literal, TypeAlias

from lictor.registry.acl.policy import Resource

from . import (
    agents,
    certificates,
    cluster,
    compatibility,
    containers,
    external,
    federation,
    gateways,
    history,
    hosts,
    infrastructure,
    kubernetes,
    logins,
    mesh,
    migration,
    outcomes,
    programs,
    quota,
    remote_upstreams,
    rollouts,
    traffic,
)
from .facts import CheckResult, Facts, Finding, Severity, Skipped
from .titles import FAULTS

Check: TypeAlias = Callable[[Facts], Iterable[Finding]]

Series: TypeAlias = tuple[str, str, Severity]
"""A group, a code and a severity."""

MAX_FINDINGS: Final = 50
"""Findings that are listed for one check."""

CHECKS: Final[dict[str, dict[str, Check]]] = {
    "access": {
        "token-reads-nothing": cluster.token_without_access,
    },
    "servers": {
        "raft-no-leader": cluster.no_leader,
        "raft-quorum-margin": cluster.quorum_margin,
        "raft-even-voters": cluster.even_voters,
        "servers-share-node": kubernetes.servers_on_one_node,
        "raft-frequent-elections": infrastructure.frequent_elections,
        "server-unreachable": cluster.unreachable_servers,
        "server-lagging": cluster.lagging_servers,
        "server-slow-flush": infrastructure.slow_flushes,
        "server-storage-fault": cluster.storage_faults,
        "server-log-diverged": cluster.diverged_logs,
        "history-short": history.short_reach,
        "state-near-quota": quota.near_quota,
        "format-held": cluster.held_format,
        "migration-stopped": migration.stopped,
        "migration-not-syncing": migration.not_syncing,
        "migration-credentials": migration.credentials,
        "migration-consul-in-use": migration.consul_in_use,
    },
    "agents": {
        "member-failed": cluster.failed_members,
        "path-failing": infrastructure.failing_paths,
        "clock-offset": infrastructure.clock_offsets,
        "foreign-cluster": cluster.foreign_agents,
        "version-skew": cluster.version_skew,
        "restart-pending": agents.pending_restarts,
        "agent-not-syncing": agents.unsynced_agents,
        "dns-not-answering": agents.unanswered_names,
        "agent-keeps-logging": agents.logged_conditions,
    },
    "security": {
        "server-port-open": cluster.open_server_ports,
        "acl-bootstrap-open": cluster.open_bootstrap,
        "http-api-open": cluster.open_apis,
        "policy-repeats-key": compatibility.repeated_keys,
        "policy-deny-ineffective": compatibility.denies_without_effect,
        "binding-rule-any-namespace": logins.rules_without_namespace,
    },
    "certificates": {
        "agent-certificate-expiring": certificates.agent_certificates,
        "ca-not-initialized": mesh.uninitialized_ca,
        "ca-root-expiring": certificates.root_certificate,
        "ca-intermediate-expiring": federation.intermediate_certificates,
        "proxy-certificate-expiring": certificates.proxy_certificates,
        "gateway-certificate-expiring": certificates.gateway_certificates,
        "certificate-not-yet-valid": certificates.postdated_certificates,
    },
    "hosts": {
        "host-absent": hosts.absent_hosts,
        "host-renewal-overdue": hosts.overdue_renewals,
        "agent-ca-needs-rotation": hosts.agent_ca,
        "rotation-stuck": hosts.stuck_rotation,
        "secrets-not-rotated": hosts.unrotated_secrets,
    },
    "services": {
        "service-no-healthy-instance": mesh.unhealthy_services,
        "instance-loopback-only": programs.loopback_instances,
        "env-restart-stopped": programs.stopped_restarts,
        "docker-mesh-problem": programs.docker_meshes,
        "pod-mesh-problem": kubernetes.pod_meshes,
        "external-check-not-run": external.unmonitored_checks,
        "kubernetes-not-synced": kubernetes.stopped_syncs,
        "kubernetes-service-problem": kubernetes.unsynced_services,
    },
    "mesh": {
        "upstream-not-found": outcomes.missing_upstreams,
        "upstream-dead-end": outcomes.dead_upstreams,
        "upstream-denied": outcomes.denied_upstreams,
        "instance-open": programs.open_instances,
        "container-port-public": containers.open_public_ports,
        "intention-needs-http": mesh.permissions_on_tcp,
        "gateway-entry-invalid": gateways.invalid_entries,
        "gateway-dead-end": outcomes.dead_backends,
        "gateway-denied": outcomes.denied_backends,
        "proxy-unsupported-setting": mesh.unsupported_settings,
        "proxy-rejected-config": mesh.rejected_configuration,
        "instance-ejected": mesh.ejected_instances,
        "proxy-token-denied": mesh.denied_proxies,
        "instance-unreachable": traffic.unreached_instances,
        "container-port-failing": containers.failing_ports,
        "protocol-mismatch": traffic.wrong_protocols,
        "traffic-failing": traffic.failing_edges,
        "traffic-denied": traffic.denied_edges,
        "container-label-denied": traffic.denied_by_labels,
        "rollout-abandoned": rollouts.abandoned,
        "rollout-version-gone": rollouts.versions_without_pods,
    },
    "datacenters": {
        "datacenter-unreachable": federation.unreachable_datacenters,
        "primary-mismatch": federation.different_primaries,
        "default-policy-mismatch": federation.different_default_policies,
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
"""By group and code. A dead end comes before a denial, since no intention can fix it."""

_CATALOG: Final[tuple[Resource, ...]] = ("service", "node")

READS: Final[dict[str, tuple[Resource, ...]]] = {
    "servers-share-node": _CATALOG,
    "history-short": ("operator",),
    "member-failed": ("node",),
    "path-failing": ("node",),
    "version-skew": ("node", "operator"),
    "proxy-certificate-expiring": _CATALOG,
    "gateway-certificate-expiring": ("service", "mesh"),
    "certificate-not-yet-valid": _CATALOG,
    "service-no-healthy-instance": _CATALOG,
    "instance-loopback-only": _CATALOG,
    "env-restart-stopped": _CATALOG,
    "docker-mesh-problem": _CATALOG,
    "pod-mesh-problem": _CATALOG,
    "instance-open": _CATALOG,
    "external-check-not-run": _CATALOG,
    "kubernetes-not-synced": _CATALOG,
    "kubernetes-service-problem": _CATALOG,
    "upstream-denied": (*_CATALOG, "intentions"),
    "upstream-not-found": _CATALOG,
    "upstream-dead-end": (*_CATALOG, "intentions"),
    "intention-needs-http": (*_CATALOG, "intentions"),
    "gateway-entry-invalid": ("service", "mesh"),
    "gateway-denied": ("service", "mesh", "intentions"),
    "gateway-dead-end": (*_CATALOG, "mesh"),
    "proxy-unsupported-setting": _CATALOG,
    "proxy-rejected-config": _CATALOG,
    "instance-ejected": _CATALOG,
    "proxy-token-denied": _CATALOG,
    "instance-unreachable": _CATALOG,
    "container-port-failing": _CATALOG,
    "container-port-public": (*_CATALOG, "intentions"),
    "protocol-mismatch": _CATALOG,
    "traffic-failing": _CATALOG,
    "traffic-denied": (*_CATALOG, "intentions"),
    "container-label-denied": (*_CATALOG, "intentions"),
    "rollout-abandoned": ("service",),
    "rollout-version-gone": _CATALOG,
}
"""The checks of lists that ACLs filter. Each passes only if the token reads all of these."""


def run_checks(facts: Facts) -> list[CheckResult]:
    """The result of every check, in the order of :data:`CHECKS`."""
    return [
        _run(group, code, check, facts)
        for group, checks in CHECKS.items()
        for code, check in checks.items()
    ]


def count_findings(facts: Facts) -> Counter[Series]:
    """The number of findings, including those that :func:`run_checks` would omit."""
    return Counter(
        (group, code, finding.severity)
        for group, checks in CHECKS.items()
        for code, check in checks.items()
        for finding in _run(group, code, check, facts, limit=None).findings
    )


def _require_permissions(facts: Facts, resources: Iterable[Resource]) -> None:
    """This depends on the rules alone, so it does not tell whether anything is hidden."""
    if lacking := [each for each in resources if not facts.authorizer.allows_all(each, "", "read")]:
        permissions = ", ".join(f"{each}:read" for each in lacking)
        raise Skipped(
            f"checked only as far as the token may read: it lacks {permissions} on everything"
        )


def _run(
    group: str, code: str, check: Check, facts: Facts, *, limit: int | None = MAX_FINDINGS
) -> CheckResult:
    status: Literal["ok", "warning", "error", "skipped"]
    found: dict[Finding, None] = {}
    status, reason = "ok", ""
    try:
        for finding in check(facts):
            found[finding] = None  # those before a Skipped count
        _require_permissions(facts, READS.get(code, ()))
    except Skipped as skipped:
        status, reason = "skipped", str(skipped)
    findings = list(found)
    if findings:
        findings.sort(key=lambda finding: finding.severity != "error")
        status = findings[0].severity
    listed = tuple(findings[:limit])
    return CheckResult(
        code=code,
        group=group,
        title=(check.__doc__ or code).rstrip("."),
        fault=FAULTS.get(code, "") if findings else "",
        status=status,
        findings=listed,
        omitted=len(findings) - len(listed),
        reason=reason,
    )
