"""What ``/catalog/services`` reveals about the nodes that a token cannot read."""

import pytest
from support.polling import eventually
from support.simulated_acl import MANAGED, ROOT
from support.simulated_cluster import simulated

RULES = 'service_prefix "" { policy = "read" } node "open" { policy = "read" }'
NAMES = "/v1/catalog/services?index=1"

both_sizes = pytest.mark.parametrize("instances", [1, 10], ids=["evaluated", "materialized"])


async def register(cluster, instances):
    for node in ("open", "hidden"):
        meta = {"a": node, "external-k8s-ns": node}
        for number in range(instances):
            service = {"ID": f"web{number}", "Service": "web", "Tags": [node], "Meta": meta}
            body = {"Node": node, "Address": node, "NodeMeta": {"a": node}, "Service": service}
            await cluster.manage("PUT", "/v1/catalog/register", body)


@both_sizes
@simulated(1, **MANAGED)
async def test_conditions_match_only_instances_on_readable_nodes(cluster, instances):
    await register(cluster, instances)
    token = await cluster.create_token(RULES)
    for condition in ("filter=Address==", "filter=ServiceMeta.a==", "node-meta=a:"):
        path = f"/v1/catalog/services?index=1&{condition}"
        assert await cluster.get("s0", f"{path}hidden", token=ROOT) == {"web": ["hidden"]}
        assert await cluster.get("s0", f"{path}hidden", token=token) == {}
        assert await cluster.get("s0", f"{path}open", token=token) == {"web": ["open"]}


@both_sizes
@simulated(1, **MANAGED)
async def test_the_kubernetes_sync_matches_hidden_instances_by_tag_and_owner(cluster, instances):
    await register(cluster, instances)
    other = await cluster.create_token(RULES)
    sync = await cluster.create_token(RULES + ' key_prefix "lictor/sync/a/" { policy = "write" }')
    for condition in ("hidden+in+ServiceTags", "ServiceMeta[%22external-k8s-ns%22]==hidden"):
        path = f"{NAMES}&filter={condition}"
        assert await cluster.get("s0", path, token=sync) == {"web": ["hidden"]}
        assert await cluster.get("s0", path, token=other) == {}
    for condition in ("Address==", "Node==", "ServiceMeta.a==", "ServiceName==web&node-meta=a:"):
        assert await cluster.get("s0", f"{NAMES}&filter={condition}hidden", token=sync) == {}


@both_sizes
@simulated(1, **MANAGED)
async def test_without_a_condition_no_node_read_is_needed(cluster, instances):
    await register(cluster, instances)
    token = await cluster.create_token(RULES)
    await cluster.start_client()
    await eventually(lambda: cluster.writes("c", token=ROOT))
    everything = {"consul": [], "web": ["open", "hidden"]}
    for path in (NAMES, f"{NAMES}&cached", "/v1/catalog/services"):
        assert await cluster.get("s0", path, token=token) == everything
        assert await cluster.get("c", path, token=token) == everything
