"""Pods in the mesh on three nodes.

Each later step needs only what ``deploy`` starts.
"""

from kube.mesh import access, comparison, faults, identity, lifecycle, routing, shop
from kube.story import Story


class MeshStory(Story):
    IMAGES = ("stock",)
    NODES = 3
    STEPS = (
        Story.install,
        shop.deploy,
        comparison.compare,
        shop.odd_probes,
        access.deny,
        access.allow,
        access.network_policy,
        access.policy_for_public_port,
        access.call_host,
        routing.canary,
        routing.rollout,
        routing.maintenance,
        routing.misdial,
        identity.log_in,
        identity.end_tokens,
        identity.other_namespace,
        faults.break_node,
        faults.stop_webhook,
        lifecycle.replace,
        lifecycle.upgrade,
        lifecycle.rename,
        lifecycle.leave,
        lifecycle.uninstall,
    )
