import pytest
from support.mentions import Mentions

from lictor.registry.acl.losses import losses
from lictor.registry.model import acl

NEW = {"description": "", "create_index": 0, "modify_index": 0}


def role(*policies, **fields):
    links = tuple(acl.Link(id=each) for each in policies)
    return acl.ACLRole(id="r", name="r", policies=links, **NEW, **fields)


def web_in(*datacenters):
    identity = acl.ServiceIdentity(service_name="web", datacenters=datacenters)
    return role(service_identities=(identity,))


def node_in(*datacenters):
    nodes = (acl.NodeIdentity(node_name="n", datacenter=each) for each in datacenters)
    return role(node_identities=tuple(nodes))


def policy(rules="", *datacenters):
    return acl.ACLPolicy(id="p", name="p", rules=rules, datacenters=datacenters, **NEW)


def binding(selector):
    fields = {"auth_method": "m", "bind_type": "role", "bind_name": "r"}
    return acl.BindingRule(id="b", selector=selector, **fields, **NEW)


def method(config, **fields):
    return acl.AuthMethod(name="m", type="jwt", config=config, **NEW, **fields)


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        (web_in("a"), web_in(), []),
        (web_in("a", "b"), web_in("a"), ['"web" in b']),
        (web_in(), web_in("a"), ['"web" outside a']),
        (node_in("a", "b"), node_in("b"), ['"n" in a']),
        (role("one", "two", "deleted"), role("two"), ['the policy "ONE"']),
        (policy(), policy("", "a"), ["outside a"]),
        (policy('acl = "read"\nmesh = "read"'), policy('{"acl": "read"}'), ["mesh read"]),
        (binding(""), binding("a == b"), ['"r" to every login']),
        (method({"BoundIssuer": "a"}, max_token_ttl=1), method({}), ["MaxTokenTTL", "BoundIssuer"]),
    ],
)
def test_losses_are_the_grants_rules_and_settings_that_are_gone(before, after, expected):
    found = losses(before, after, lambda _, id_: "" if id_ == "deleted" else id_.upper())
    assert list(found) == [Mentions(each) for each in expected]
