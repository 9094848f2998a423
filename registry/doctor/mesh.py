"""Checks of services, the mesh's certificate authority, intentions and proxies."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from datetime import UTC, datetime
from typing import Final

from lictor.connect.intentions.match import WILDCARD, Rule, decide
from lictor.registry.limits.budget import metered
from lictor.registry.model.records import CRITICAL, CheckServiceNode

from .cluster import certificate_file_starts, expiring
from .facts import Facts, Finding, Skipped, Unknown, error, known, warning
from .federation import sharing_intentions

LEAF_WARNING: Final = 300.0
"""Seconds. The shortest leaf lasts an hour and is renewed with at least six minutes left."""

MAX_SKEW: Final = 60.0
"""Seconds by which a certificate may begin after the agent's time."""

MAX_OUTPUT: Final = 200
"""Characters of a health check's output in a finding."""


def unhealthy_services(facts: Facts) -> Iterator[Finding]:
    """Every service has a healthy instance."""
    healthy: set[str] = set()
    causes: dict[str, list[str]] = defaultdict(list)
    for instance in metered(known(facts.instances)):
        check = next((each for each in instance.checks if each.status == CRITICAL), None)
        if check is None:
            healthy.add(instance.service.name)
        else:
            output = " ".join(check.output[:MAX_OUTPUT].split()) or "no output"
            causes[instance.service.name].append(f"{check.name} on {instance.node.name}: {output}")
    for name in sorted(causes.keys() - healthy):
        yield error(
            name,
            f"none of its {len(causes[name])} instances passes its checks; {causes[name][0]}",
            "Start an instance or correct the check. Deregister the service if it is gone.",
        )


def upstreams(
    instances: Iterable[CheckServiceNode], others: Collection[str] = ()
) -> list[tuple[str, str]]:
    """Source and destination of the upstreams within the datacenter, and those to ``others``."""
    return sorted(
        {
            (instance.service.proxy.destination_service_name, upstream.destination_name)
            for instance in metered(instances)
            for upstream in instance.service.proxy.upstreams
            if upstream.destination_type in {"", "service"}
            and upstream.datacenter in {"", instance.node.datacenter, *others}
        }
    )


def denied_upstreams(facts: Facts) -> Iterator[Finding]:
    """Intentions allow every declared upstream."""
    calls = upstreams(known(facts.instances), sharing_intentions(facts))
    for source, destination, reason in denied_calls(facts, calls):
        yield error(
            f"{source} => {destination}",
            f"the upstream is denied: {reason}",
            "Allow it with `lictor intention create -replace`, or remove the upstream.",
        )


def denied_calls(facts: Facts, calls: list[tuple[str, str]]) -> Iterator[tuple[str, str, str]]:
    """The source and destination of those of ``calls`` that intentions deny, with the reason."""
    by_ends: dict[tuple[str, str], list[Rule]] = defaultdict(list)
    for rule in metered(known(facts.intentions)):
        by_ends[rule.source, rule.destination.lower()].append(rule)
    routed = known(facts.routed)
    instances = known(facts.instances)
    registered = {instance.service.name.lower() for instance in metered(instances)}
    for source, destination in metered(calls):
        name = destination.lower()
        if destination not in facts.readable_intentions or (
            name in routed and name not in registered
        ):
            continue  # the intentions of the services that it leads to decide
        rules = [
            rule
            for ends in ((source, name), (WILDCARD, name), (source, WILDCARD), (WILDCARD, WILDCARD))
            for rule in by_ends.get(ends, ())
        ]
        verdict = decide(
            rules, source=source, destination=destination, default_allow=facts.default_allow
        )
        if not verdict.allowed and verdict.layer == 4:
            yield source, destination, verdict.reason


def missing_upstreams(facts: Facts) -> Iterator[Finding]:
    """Every declared upstream is a service in the mesh."""
    instances = known(facts.instances)
    in_mesh = set(known(facts.routed))
    for instance in metered(instances):
        service = instance.service
        native = service.name if service.connect.native else ""
        in_mesh.add((service.proxy.destination_service_name or native).lower())
    for source, destination in upstreams(instances):
        if destination in facts.readable_intentions and destination.lower() not in in_mesh:
            yield warning(
                f"{source} => {destination}",
                "no instance of the upstream has a sidecar or is mesh-native",
                "Register it with a sidecar_service, or correct destination_name.",
            )


def uninitialized_ca(facts: Facts) -> Iterator[Finding]:
    """The certificate authority has a root."""
    if not known(facts.roots).active_root_id:
        checks = (server.self_check for server in known(facts.servers))
        if not any(check is not None and check.connect_enabled for check in checks):
            raise Skipped("the service mesh is not enabled")
        yield error(
            "connect ca",
            "there is no active root, so no proxy gets a certificate",
            "Read the leader's log, and correct connect.ca_config or the provider.",
        )


def root_certificate(facts: Facts) -> Iterator[Finding]:
    """The active root is valid for 30 more days."""
    for root in known(facts.roots).roots:
        if root.active:
            expiry = datetime.fromisoformat(root.not_after).timestamp()
            fix = "Rotate it with `lictor connect ca set-config`."
            yield from expiring(root.name, expiry, facts.now, fix)


def proxy_certificates(facts: Facts) -> Iterator[Finding]:
    """Proxies renew their leaf certificates."""
    for proxy in known(facts.proxies):
        if proxy.certificate_expiry:
            yield from expiring(
                f"{proxy.node}/{proxy.proxy_id}",
                proxy.certificate_expiry,
                facts.now,
                "Check that the proxy's token is valid and that the CA can sign.",
                within=LEAF_WARNING,
            )


def postdated_certificates(facts: Facts) -> Iterator[Finding]:
    """No certificate begins in the future."""
    fix = (
        "Compare the clocks of this agent, the leader and the signer, and correct the wrong one. "
        "Replace a file that was made under a wrong clock."
    )
    for subject, start, is_in_use in _certificate_starts(facts):
        if start > facts.now + MAX_SKEW:
            moment = f"{datetime.fromtimestamp(start, UTC):%Y-%m-%dT%H:%M:%SZ}"
            if is_in_use:
                yield error(subject, f"the certificate is not valid before {moment}", fix)
            else:
                yield warning(subject, f"the next certificate is not valid before {moment}", fix)


def _certificate_starts(facts: Facts) -> Iterator[tuple[str, float, bool]]:
    """Each certificate's subject and start, and whether it is in use."""
    for service, (start, has_other) in sorted(facts.postdated_leaves.items()):
        yield f"{facts.node}: leaf of {service}", start, not has_other
    for proxy in () if isinstance(facts.proxies, Unknown) else facts.proxies:
        yield f"{proxy.node}/{proxy.proxy_id}", proxy.certificate_postdated_to, True
    if isinstance(facts.servers, Unknown) and isinstance(facts.agent, Unknown):
        known(facts.roots)  # with nothing to check, the check is skipped
    else:
        yield from ((subject, start, True) for subject, start in certificate_file_starts(facts))
    for root in () if isinstance(facts.roots, Unknown) else facts.roots.roots:
        if root.active:
            yield root.name, datetime.fromisoformat(root.not_before).timestamp(), True
            for pem in root.intermediate_certs or ():
                from lictor.connect.ca import certificates  # saves 7 MB without a mesh

                validity = certificates.validity_of(certificates.read_certificate(pem))
                yield f"{root.name}: intermediate", validity.not_before, True


def unsupported_settings(facts: Facts) -> Iterator[Finding]:
    """Proxies follow all of their settings."""
    for proxy in known(facts.proxies):
        other = ", or run it with `lictor connect envoy`" if proxy.data_plane == "builtin" else ""
        for setting in proxy.unsupported:
            yield warning(f"{proxy.node}/{proxy.proxy_id}", setting, f"Remove the setting{other}.")


def rejected_configuration(facts: Facts) -> Iterator[Finding]:
    """Proxies accept their configuration."""
    for proxy in known(facts.proxies):
        for reason in proxy.rejected:
            yield error(
                f"{proxy.node}/{proxy.proxy_id}",
                reason,
                "Correct the config entry or registration. The proxy serves its last good "
                "configuration until then.",
            )
