"""Simulated clusters under default deny, each with a client agent ``c``.

``@with_acls`` has only the management token ``ROOT``, and no agent has a token of its own.
``@with_tokens`` has the tokens of ``RULES``, and the agents use ``AGENT``.
"""

import asyncio
from functools import partial

from lictor.registry.model.acl import ACLPolicy, ACLToken, Link
from lictor.registry.model.commands.acl import SetPolicy, SetToken
from support.polling import eventually
from support.simulated_cluster import simulated

ROOT = "aaaaaaaa-0000-0000-0000-000000000001"
READER = "aaaaaaaa-0000-0000-0000-00000000000a"
WRITER = "aaaaaaaa-0000-0000-0000-00000000000b"
AGENT = "aaaaaaaa-0000-0000-0000-00000000000c"
RECOVERY = "aaaaaaaa-0000-0000-0000-00000000000d"
DEFAULT_DENY = {"acl.enabled": True, "acl.default_policy": "deny"}
MANAGED = DEFAULT_DENY | {"acl.tokens.initial_management": ROOT}
NODE_IDENTITY = 'node "c" { policy = "write" } service_prefix "" { policy = "read" }'
RULES = {
    READER: 'key_prefix "a/" { policy = "read" } service_prefix "" { policy = "read" } '
    'node_prefix "" { policy = "read" } agent_prefix "" { policy = "read" }',
    WRITER: 'key_prefix "" { policy = "write" } service_prefix "" { policy = "write" }'
    'node_prefix "" { policy = "read" }',
    AGENT: 'node_prefix "" { policy = "write" } service_prefix "" { policy = "read" }',
}


def policy(secret, rules):
    return SetPolicy(
        ACLPolicy(
            id=secret, name=f"p{secret[-1]}", description="", rules=rules,
            create_index=0, modify_index=0,
        )
    )  # fmt: skip


def token(secret, *policies):
    return SetToken(
        ACLToken(
            accessor_id=accessor(secret),
            secret_id=secret,
            description="",
            policies=tuple(Link(id=each) for each in policies),
            local=False,
            create_index=0,
            modify_index=0,
        )
    )


def accessor(secret):
    return secret[:-3] + "1" + secret[-2:]


async def grant(cluster, secret, rules):
    """Create a token with a policy of its own; ``policy(secret, ...)`` replaces that."""
    await cluster.apply(policy(secret, rules))
    await cluster.apply(token(secret, secret))


async def form_with_acls(cluster, servers, **settings):
    await cluster.form(servers, **MANAGED | settings)
    await cluster.start_client()

    async def is_registered():
        status, node = await cluster.request("s0", "GET", "/v1/catalog/node/c", token=ROOT)
        return status == 200 and node != b"null"

    await eventually(is_registered)
    await asyncio.sleep(5.0)  # its first sync found no server, and is repeated


async def form_with_tokens(cluster, servers, **settings):
    own = {"acl.tokens.agent": AGENT, "acl.tokens.agent_recovery": RECOVERY}
    await cluster.form(servers, **DEFAULT_DENY | own | settings)
    for secret, rules in RULES.items():
        await grant(cluster, secret, rules)
    await cluster.start_client()

    async def knows_the_leader():
        status, leader = await cluster.request("c", "GET", "/v1/status/leader", token=READER)
        return status == 200 and leader != b'""'

    await eventually(knows_the_leader)


with_acls = partial(simulated, form=form_with_acls)
with_tokens = partial(simulated, form=form_with_tokens)
