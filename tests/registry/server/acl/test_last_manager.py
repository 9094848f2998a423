"""Generated ACL writes keep a token that manages ACLs, and no other write is refused for that."""

import random
from collections import Counter

import pytest
from msgspec.structs import replace

from lictor.registry.errors import Refused
from lictor.registry.limits.budget import Budget
from lictor.registry.model import acl
from lictor.registry.model.acl_settings import ACLSettings
from lictor.registry.model.commands import acl as commands
from lictor.registry.model.commands.hosts import RemoveHost
from lictor.registry.model.hosts import Host
from lictor.registry.queries.token_resolver import resolve_accessor
from lictor.registry.server.acl.last_manager import ManagerCheck
from lictor.registry.state.declarations import COMMANDS
from lictor.registry.state.store import State, Transaction
from lictor.registry.state.view import View

NEW = {"description": "", "create_index": 0, "modify_index": 0}
RULES = ['acl = "write"', '{"\\u0041CL": "write"}', 'acl = "deny"', 'acl = "read"', ""]
NOMAD = (acl.TemplatedPolicy(template_name="builtin/nomad-server"),)
NONE, TRANSIENT, LASTING = range(3)


def uuid(number):
    return f"aaaaaaaa-0000-0000-0000-{number:012}"


POLICIES, ROLES, TOKENS = ([uuid(10 * kind + n) for n in range(3)] for kind in range(3))


def token(id_, *policies, **fields):
    links = tuple(acl.Link(id=each) for each in policies)
    fields = {"local": False, **NEW, **fields}
    return acl.ACLToken(accessor_id=id_, secret_id=id_, policies=links, **fields)


def apply(state, command):
    tx = Transaction(state)
    try:
        COMMANDS[type(command)].apply(tx, command)
    except Refused:
        tx.rollback()
        return False
    return True


def new_state():
    state = State()
    apply(state, commands.InitializeACL())
    return state


def some(rng, ids, table):
    return [id_ for id_ in ids if id_ in table.rows and rng.random() < 0.4]


def any_write(rng, state):
    policies = some(rng, [*POLICIES, acl.MANAGEMENT_ID], state.policies)
    templated = NOMAD if rng.random() < 0.1 else ()
    match rng.choice("ppprrttttPRTTMH"):
        case "p":
            id_, scope = rng.choice(POLICIES), rng.choice([(), (), ("dc1",), ("dc2",)])
            rules = rng.choice(RULES)
            policy = acl.ACLPolicy(id=id_, name=id_, rules=rules, datacenters=scope, **NEW)
            return commands.SetPolicy(policy, exists=id_ in state.policies.rows)
        case "r":
            id_, links = rng.choice(ROLES), tuple(acl.Link(id=each) for each in policies)
            role = acl.ACLRole(
                id=id_, name=id_, policies=links, templated_policies=templated, **NEW
            )
            return commands.SetRole(role, exists=id_ in state.roles.rows)
        case "t":
            roles = tuple(acl.Link(id=each) for each in some(rng, ROLES, state.roles))
            record = token(rng.choice(TOKENS), *policies, roles=roles, templated_policies=templated)
            if old := state.tokens.rows.get(record.accessor_id):
                return commands.SetToken(replace(record, local=old.local), exists=True)
            fields = rng.choice([{}, {"local": True}, {"auth_method": "m"}, {"expires_at": 10**12}])
            return commands.SetToken(replace(record, **fields))
        case "P":
            return commands.DeletePolicy(rng.choice(POLICIES))
        case "R":
            return commands.DeleteRole(rng.choice(ROLES))
        case "T":
            return commands.DeleteToken(rng.choice(TOKENS))
        case "M":
            return commands.DeleteAuthMethod("M")
        case _:
            return RemoveHost("dc1", "h", key_id="k")


def restock(state):
    """Bring back the auth method and the host, which has the first token."""
    method = acl.AuthMethod(name="m", type="jwt", config=None, **NEW)
    state.auth_methods.put(method, index=1)
    host = Host(name="h", datacenter="dc1", server=False, key_id="k", tokens={"agent": TOKENS[0]})
    state.hosts.put(replace(host, invitation_id="i"), index=1)


def level(state):
    """What the state has, by the authorizer that requests meet."""

    def may_write(accessor):
        granted = resolve_accessor(View(state), accessor, ACLSettings("dc1", "allow"))
        from_policies = any(
            "templated" not in grant.policy and "write" in grant.rules for grant in granted.grants
        )
        return granted.authorizer.allows("acl", "", "write"), from_policies

    best = NONE
    for accessor, record in state.tokens.rows.items():
        allowed, from_policies = may_write(accessor)
        goes_with_host = state.hosts.count("token", accessor) and all(
            link.id != acl.MANAGEMENT_ID for link in record.policies
        )
        goes = record.expires_at or record.auth_method or goes_with_host or not from_policies
        best = max(best, (TRANSIENT if goes else LASTING) if allowed else NONE)
    return best


def test_a_write_is_refused_exactly_if_it_takes_the_last_manager():
    refused = Counter()
    for seed in range(150):
        rng, state, check = random.Random(seed), new_state(), ManagerCheck("dc1")
        for _ in range(40):
            restock(state)
            command, after = any_write(rng, state), state.fork()
            if not apply(after, command):
                continue
            if level(after) < level(state):
                with pytest.raises(Refused, match="manage ACLs"):
                    check.require_manager(state, command)
                refused[type(command)] += 1
            else:
                check.require_manager(state, command)
                apply(state, command)
    assert len(refused) == 8, refused


@pytest.mark.parametrize("manager", [{}, {"expires_at": 10**12}, None])
def test_ordinary_writes_read_few_tokens(manager):
    state, check = new_state(), ManagerCheck("dc1")
    for number in range(100, 2100):
        state.tokens.put(token(uuid(number), auth_method="m"), index=1)
    writes = [commands.SetToken(token(uuid(1))), commands.DeleteToken(uuid(100))]
    if manager is not None:  # or else no user can write a policy
        state.tokens.put(token(uuid(2), acl.MANAGEMENT_ID, **manager), index=1)
        writes += [commands.DeletePolicy(uuid(3)), commands.DeleteAuthMethod("m")]
        check.require_manager(state, writes[-1])
    with Budget(20):
        for command in writes:
            check.require_manager(state, command)
