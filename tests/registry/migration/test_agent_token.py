"""After the import, Lictor's servers sync their nodes with Consul's tokens."""

from types import SimpleNamespace

import pytest
from support.catalog import token

from lictor.registry.migration.start.preflight import agent_token_warnings
from lictor.registry.model.acl import NodeIdentity
from lictor.registry.state.store import State


@pytest.mark.parametrize(
    ("node", "default", "is_named"),
    [("h1", "deny", True), ("h1-lictor", "deny", False), ("h1", "allow", False)],
)
def test_a_plan_names_a_server_with_the_token_of_another_node(node, default, is_named):
    theirs = State()
    own = token(node_identities=(NodeIdentity(node_name=node, datacenter="dc1"),))
    theirs.tokens.put(own, index=1)
    tokens = SimpleNamespace(agent=own.secret_id)
    acl = SimpleNamespace(enabled=True, default_policy=default, tokens=tokens)
    config = SimpleNamespace(node_name="h1-lictor", datacenter="dc1", acl=acl)
    warnings = " ".join(agent_token_warnings(config, theirs))
    assert ("h1-lictor" in warnings) == is_named
    assert own.secret_id not in warnings
