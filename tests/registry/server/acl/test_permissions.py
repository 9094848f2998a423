"""What a token may see of each answer, and which writes it may make."""

from typing import get_args

import pytest
from msgspec.structs import replace
from support.catalog import Log, check, node, policy, service, session, token
from support.prepared_queries import query

from lictor.registry.acl.authorizer import Grant, compile_rights
from lictor.registry.errors import NoToken, PermissionDenied, Refused
from lictor.registry.model.acl import ANONYMOUS_ID, Link
from lictor.registry.model.acl_settings import ACLSettings
from lictor.registry.model.commands.acl import SetPolicy, SetToken
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.commands.kv import DeleteTree, SetKey
from lictor.registry.model.commands.prepared_queries import DeleteQuery, SetQuery
from lictor.registry.model.commands.sessions import CreateSession
from lictor.registry.model.commands.txn import (
    ApplyOperations,
    CheckOperation,
    KeyOperation,
    ServiceOperation,
)
from lictor.registry.model.questions.acl import ReadRights
from lictor.registry.model.questions.catalog import (
    DumpNodes,
    FindAddress,
    ListNodes,
    NodeServices,
    ServiceHealth,
)
from lictor.registry.model.questions.kv import ListKeys, NameKeys, ReadKey
from lictor.registry.model.questions.mesh import ReadCARoots
from lictor.registry.model.questions.prepared_queries import ExecuteQuery, ListQueries, ReadQuery
from lictor.registry.model.questions.wrappers import Filtered, WithToken
from lictor.registry.queries.acl_filter import HIDDEN
from lictor.registry.rpc.protocol import AuthenticatableCall
from lictor.registry.server.acl.permissions import CALLS
from lictor.registry.state.commands.txn import denied_steps
from lictor.registry.state.declarations import COMMANDS
from lictor.registry.state.permissions.check import PermissionCheck

SECRET = "11111111-1111-1111-1111-111111111111"
POLICY = "22222222-2222-2222-2222-222222222222"
DENY = ACLSettings(datacenter="dc1", default="deny")


class StateWithToken(Log):
    """A state, and one token whose rules can be changed."""

    def allow(self, rules, *, datacenters=()):
        self.do(SetPolicy(policy(id=POLICY, name="p", rules=rules, datacenters=datacenters)))

    def see(self, question, *, secret=SECRET, acl_settings=DENY):
        return self.answers.get(WithToken(question, secret, acl_settings))


@pytest.fixture
def world():
    made = StateWithToken()
    made.do(RegisterEntity(node("n1"), service=service("web")))
    made.do(RegisterEntity(node("n2"), service=service("db")))
    made.do(SetKey("a/x", b"1"))
    made.do(SetKey("b", b"1"))
    made.allow("")
    made.do(
        SetToken(
            token(
                accessor_id="33333333-3333-3333-3333-333333333333",
                secret_id=SECRET,
                policies=(Link(id=POLICY),),
            )
        )
    )
    return made


def test_every_call_that_can_carry_a_token_has_a_row():
    flat = {kind for part in get_args(AuthenticatableCall) for kind in (get_args(part) or (part,))}
    assert set(CALLS) == flat


def test_a_changed_policy_makes_another_answer_of_a_higher_index(world):
    world.allow('key_prefix "a/" { policy = "read" }')
    before = world.see(ListKeys(""))
    assert [entry.key for entry in before.value] == ["a/x"]
    world.allow('key_prefix "" { policy = "read" }')
    assert not before.live
    after = world.see(ListKeys(""))
    assert [entry.key for entry in after.value] == ["a/x", "b"]
    assert after.index > before.index
    assert after.version > before.version


@pytest.mark.parametrize("limit", [0, 5])
@pytest.mark.parametrize(
    ("rules", "prefix", "names"),
    [
        ('key_prefix "teams/pay/" { policy = "write" }', "", ["teams/"]),
        ('key_prefix "teams/pay/" { policy = "write" }', "teams/", ["teams/pay/"]),
        ('key "teams/pay/x" { policy = "read" }', "tea", ["teams/"]),
        ('key_prefix "teams/none/" { policy = "read" }', "", []),
        ('key "teams/" { policy = "read" }', "", []),
        ('key_prefix "" { policy = "read" } key "teams/" { policy = "deny" }', "t", ["teams/"]),
        ('key_prefix "" { policy = "read" } key "a/x" { policy = "deny" }', "", ["b", "teams/"]),
    ],
)
def test_a_folder_is_listed_if_a_key_below_it_is_readable(world, rules, prefix, names, limit):
    for key in ("teams/ads/x", "teams/pay/x", "teams/web/x"):
        world.do(SetKey(key, b"1"))
    world.allow(rules)
    assert world.see(NameKeys(prefix, separator="/", limit=limit)).value == names


def test_a_named_read_is_denied_whether_or_not_it_exists(world):
    for key in ("b", "none"):
        with pytest.raises(
            PermissionDenied, match=f"^Permission denied: .*'key:read' on \"{key}\"$"
        ):
            world.see(ReadKey(key))


def test_an_unknown_token_is_rejected_except_on_public_reads(world):
    with pytest.raises(NoToken, match="ACL not found"):
        world.see(ListNodes(), secret="someone")
    assert world.see(ReadCARoots(), secret="someone").value.roots == ()


def test_a_filter_cannot_match_unreadable_data(world):
    world.allow('node_prefix "" { policy = "read" }')
    hidden = Filtered(DumpNodes(), "Services.Service == db")
    assert world.see(hidden).value == []
    world.allow('node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }')
    assert [dump.node for dump in world.see(hidden).value] == ["n2"]


def test_reading_an_instance_needs_node_and_service_read(world):
    world.allow('service "web" { policy = "read" }')
    assert world.see(ServiceHealth("web")).value == []
    world.allow('service "web" { policy = "read" } node "n1" { policy = "read" }')
    assert len(world.see(ServiceHealth("web")).value) == 1
    assert list(world.see(NodeServices("n1")).value.services) == ["web"]
    assert world.see(NodeServices("n2")).value is None


def test_an_address_does_not_reveal_an_unreadable_service(world):
    world.do(RegisterEntity(node("n1"), service("web", address="10.0.0.9")))
    world.allow('node "n1" { policy = "read" }')
    assert world.see(FindAddress("10.0.0.9")).value is None
    assert world.see(FindAddress("10.0.0.1")).value.node == "n1"
    world.allow('service "web" { policy = "read" } node "n1" { policy = "read" }')
    assert world.see(FindAddress("10.0.0.9")).value.service == "web"


def test_a_policy_applies_only_in_its_datacenters(world):
    world.allow('key_prefix "" { policy = "read" }', datacenters=("dc2",))
    assert world.see(ListKeys("")).value == []
    there = ACLSettings(datacenter="dc2", default="deny")
    assert len(world.see(ListKeys(""), acl_settings=there).value) == 2


def test_listing_keys_may_need_key_list(world):
    strict = ACLSettings(datacenter="dc1", default="deny", lists_keys=True)
    world.allow('key_prefix "" { policy = "read" }')
    with pytest.raises(PermissionDenied):
        world.see(ListKeys("a/"), acl_settings=strict)
    world.allow('key_prefix "" { policy = "list" }')
    assert len(world.see(ListKeys("a/"), acl_settings=strict).value) == 1


def test_a_prepared_query_uses_its_own_token_and_does_not_reveal_it(world):
    world.allow('service "web" { policy = "read" } node "n1" { policy = "read" }')
    world.do(SetQuery(replace(query(1, "q"), token=SECRET)))
    found = world.see(ExecuteQuery("q"), secret="").value
    assert [one.node.name for one in found.nodes] == ["n1"]
    assert found.query.token == ""
    world.allow('query_prefix "" { policy = "read" }')
    (shown,) = world.see(ListQueries()).value
    assert shown.token == HIDDEN


def test_a_catch_all_template_needs_permission_for_every_name(world):
    template = query(1, "", prefix=True)
    assert not allowed(
        permission_check(world, 'query "a" { policy = "write" }'), SetQuery(template)
    )
    assert allowed(
        permission_check(world, 'query_prefix "" { policy = "write" }'), SetQuery(template)
    )
    assert allowed(permission_check(world, ""), SetQuery(query(2, "", session=SECRET)))
    world.do(SetQuery(template))
    assert not allowed(permission_check(world, ""), DeleteQuery(template.id))
    with pytest.raises(PermissionDenied):
        world.see(ReadQuery(template.id))
    world.allow('query_prefix "" { policy = "read" }')
    assert world.see(ListQueries()).value == list(world.state.queries.rows.values())


def test_permissions_are_the_tokens_or_anonymous(world):
    world.allow('operator = "read"')
    granted = world.see(ReadRights()).value
    assert granted.accessor.startswith("3333")
    assert granted.authorizer.allows("operator", "", "read")
    anonymous = world.see(ReadRights(), secret="").value
    assert anonymous.accessor in {"", ANONYMOUS_ID}
    assert not anonymous.authorizer.allows("operator", "", "read")


# -- what is to be done ---------------------------------------------------------------------------


def permission_check(world, rules):
    return PermissionCheck(world.state, compile_rights((Grant("p", rules),), "deny"))


def allowed(permission_check, command):
    try:
        COMMANDS[type(command)].acl(permission_check, command)
    except PermissionDenied:
        return False
    return True


def test_a_registration_needs_node_write_only_if_the_node_changes(world):
    caller = permission_check(world, 'service "web" { policy = "write" }')
    known = world.state.nodes.rows["n1"]
    assert allowed(caller, RegisterEntity(known, service=service("web", port=9)))
    assert not allowed(caller, RegisterEntity(node("n1", meta={"a": "b"}), service=service("web")))
    assert not allowed(caller, RegisterEntity(known, service=service("db")))


def test_a_new_node_needs_node_write_even_with_skip_node_update(world):
    caller = permission_check(world, 'service "web" { policy = "write" }')
    known = world.state.nodes.rows["n1"]
    for one in (None, service("web")):
        assert allowed(caller, RegisterEntity(known, service=one, skip_node_update=True))
        assert not allowed(caller, RegisterEntity(node("n9"), service=one, skip_node_update=True))


def test_an_instance_cannot_be_taken_from_another_service(world):
    caller = permission_check(world, 'service "web" { policy = "write" }')
    known = world.state.nodes.rows["n2"]
    assert not allowed(caller, RegisterEntity(known, service=service("web", id="db")))


def test_a_check_cannot_be_taken_from_its_node(world):
    """A critical ``serfHealth`` ends every session of its node, and hides its services."""
    world.do(RegisterEntity(world.state.nodes.rows["n1"], checks=(check("n1", "serfHealth"),)))
    known = world.state.nodes.rows["n1"]
    taken = check("n1", "serfHealth", service_id="web", status="critical")
    own = check("n1", "mine", service_id="web")
    caller = permission_check(world, 'service "web" { policy = "write" }')
    assert allowed(caller, RegisterEntity(known, checks=(own,)))
    assert not allowed(caller, RegisterEntity(known, checks=(own, taken)))
    assert not allowed(caller, RegisterEntity(known, service("web"), (taken,)))


LISTED = check("n1", "listed", service_name="db")


@pytest.mark.parametrize(
    "removal",
    [
        DeregisterEntity("n1"),
        DeregisterEntity("N1", check_id="listed"),
        ApplyOperations((CheckOperation("delete", LISTED),)),
    ],
    ids=["node", "check", "transaction"],
)
def test_a_check_whose_removal_is_in_flight_is_authorized_as_a_new_one(world, removal):
    again = RegisterEntity(world.state.nodes.rows["n1"], checks=(LISTED,))
    world.do(again)
    caller = permission_check(world, 'node "n1" { policy = "write" }')
    assert allowed(caller, again)
    caller.in_flight.hold(COMMANDS[type(removal)].claims(world.state, caller.in_flight, removal))
    assert not allowed(caller, again)


def test_transaction_steps_cannot_take_over_other_services_records(world):
    world.do(RegisterEntity(world.state.nodes.rows["n2"], checks=(check("n2", "serfHealth"),)))
    world.do(RegisterEntity(world.state.nodes.rows["n2"], service("web")))
    caller = permission_check(world, 'service "web" { policy = "write" }')
    steps = (
        CheckOperation("delete", check("n2", "serfHealth", service_id="web")),
        ServiceOperation("delete", "n2", service("web", id="db")),
        ServiceOperation("delete", "n2", service("web")),
    )
    refused = denied_steps(caller, ApplyOperations(steps))
    assert [error.op_index for error in refused.errors] == [0, 1]


def test_an_id_repeated_in_a_command_must_have_one_owner(world):
    """HTTP never sends such, but anybody may who reaches the servers' port."""
    caller = permission_check(
        world, 'service "web" { policy = "write" } session "n1" { policy = "write" }'
    )
    known = world.state.nodes.rows["n1"]
    theirs = check("n2", "serfHealth", service_id="web")
    with pytest.raises(Refused, match="check's Node"):
        allowed(caller, RegisterEntity(known, None, (theirs,), skip_node_update=True))
    world.do(CreateSession(session("s2", "n2", node_checks=())))
    assert allowed(caller, CreateSession(session("s1", "n1", node_checks=())))
    assert not allowed(caller, CreateSession(session("s2", "n1", node_checks=())))


def test_an_unknown_object_is_refused_rather_than_denied(world):
    caller = permission_check(world, 'service "web" { policy = "write" }')
    assert allowed(caller, DeregisterEntity("n1", service_id="web"))
    with pytest.raises(Refused, match="Unknown service 'none'"):
        allowed(caller, DeregisterEntity("n1", service_id="none"))
    assert not allowed(caller, DeregisterEntity("n1"))


def test_deleting_a_tree_needs_write_on_all_of_it(world):
    rules = 'key_prefix "a/" { policy = "write" }'
    assert allowed(permission_check(world, rules), DeleteTree("a/"))
    assert not allowed(
        permission_check(world, rules + ' key "a/x" { policy = "read" }'), DeleteTree("a/")
    )


def test_denied_operations_are_listed_individually(world):
    caller = permission_check(world, 'key "a/x" { policy = "write" }')
    steps = [KeyOperation("set", "b"), KeyOperation("set", "a/x"), KeyOperation("get", "b")]
    refused = denied_steps(caller, ApplyOperations(tuple(steps)))
    (error,) = refused.errors
    assert (error.op_index, error.what.partition(" lacks ")[2]) == (
        0,
        "permission 'key:write' on \"b\"",
    )
