"""Checks of services, the mesh's certificate authority, intentions and proxies."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from datetime import datetime
from typing import Final

from lictor.registry.limits.budget import metered
from lictor.registry.model.records import CRITICAL

from .cluster import certificate_file_starts, expiring, instant
from .facts import Facts, Finding, Skipped, Unknown, error, known, warning

LEAF_WARNING: Final = 300.0
"""Seconds. The shortest leaf lasts an hour and is renewed with at least six minutes left."""

MAX_SKEW: Final = 60.0
"""Seconds by which a certificate may begin after the agent's time."""

MAX_OUTPUT: Final = 200
"""Characters of a health check's output in a finding."""


def unhealthy_services(facts: Facts) -> Iterator[Finding]:
    """Every service has a healthy instance."""
    if not facts.rights.allows_all("node", "", "read"):
        raise Skipped("the token cannot read all nodes, so any service may have hidden instances")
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


def uninitialized_ca(facts: Facts) -> Iterator[Finding]:
    """The certificate authority has a root."""
    if not isinstance(facts.roots, Unknown) and facts.roots.active_root_id:
        return
    checks = [each.self_check for each in known(facts.servers) if each.self_check is not None]
    if any(check.connect_enabled for check in checks):
        known(facts.roots)
        yield error(
            "connect ca",
            "there is no active root, so no proxy gets a certificate",
            "Read the leader's log, and correct connect.ca_config or the provider.",
        )
    elif any(each.service.kind for each in metered(known(facts.instances))):
        yield error(
            "connect ca",
            "proxies are registered, but the service mesh is not enabled",
            "Set connect { enabled = true } on the servers, and restart them.",
        )
    else:
        raise Skipped("the service mesh is not enabled")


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
            moment = instant(start)
            if is_in_use:
                yield error(subject, f"the certificate is not valid before {moment}", fix)
            else:
                yield warning(subject, f"the next certificate is not valid before {moment}", fix)


def _certificate_starts(facts: Facts) -> Iterator[tuple[str, float, bool]]:
    """Each certificate's subject and start, and whether it is in use."""
    for service, (start, has_other) in sorted(facts.postdated_leaves.items()):
        yield f"{facts.node}: leaf of {service}", start, not has_other
    named = {(facts.node, service) for service in facts.postdated_leaves}
    for proxy in () if isinstance(facts.proxies, Unknown) else facts.proxies:
        if proxy.certificate_postdated_to:
            named.add((proxy.node, proxy.service))
            yield f"{proxy.node}/{proxy.proxy_id}", proxy.certificate_postdated_to, True
    for report in () if isinstance(facts.agents, Unknown) else facts.agents:
        for service, start, has_other in report.health.postdated_leaves if report.health else ():
            if (report.node, service) not in named:
                yield f"{report.node}: leaf of {service}", start, not has_other
    for root in () if isinstance(facts.roots, Unknown) else facts.roots.roots:
        if root.active:
            yield root.name, datetime.fromisoformat(root.not_before).timestamp(), True
            for pem in root.intermediate_certs or ():
                from lictor.connect.ca import certificates  # saves 7 MB without a mesh

                validity = certificates.validity_of(certificates.read_certificate(pem))
                yield f"{root.name}: intermediate", validity.not_before, True
    yield from ((subject, start, True) for subject, start in certificate_file_starts(facts))
    known(facts.roots)
    known(facts.proxies)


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
