"""The doctor's check for binding rules that give all Kubernetes namespaces the same identities."""

from __future__ import annotations

from collections.abc import Iterator

from lictor.registry.acl.auth.binding_rules import ignores_namespaces
from lictor.registry.limits.budget import metered
from lictor.shell import command_line

from .facts import Facts, Finding, known, warning


def rules_without_namespace(facts: Facts) -> Iterator[Finding]:
    """Every binding rule for Kubernetes binds a namespace."""
    for rule in metered(known(facts.kubernetes_rules)):
        if ignores_namespaces(rule):
            selector = 'serviceaccount.namespace == "NAMESPACE"'
            selector += f" and ({rule.selector})" if rule.selector else ""
            update = command_line(
                "lictor acl binding-rule update -id={} -selector={}", rule.id, selector
            )
            yield warning(
                f"binding-rule/{rule.id}",
                f"the auth method {rule.auth_method} gives the {rule.bind_type} {rule.bind_name} "
                "to service accounts of any namespace",
                f"Name the namespace, with `{update}`.",
            )
