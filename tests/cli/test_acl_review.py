"""The dry run of ACL writes at an agent that lacks it."""

from types import SimpleNamespace

import pytest

from lictor.cli.api.acl_review import ACLWrite, remarks_on
from lictor.client.errors import Refused


@pytest.mark.parametrize(
    ("write", "levels"),
    [
        (ACLWrite("policy", body={"Rules": ""}), ["warning"]),
        (ACLWrite("policy", "id", delete=True), []),
        (ACLWrite("token", body={}), []),
    ],
)
def test_only_unchecked_rules_get_a_warning(write, levels):
    def post(_path, body):
        raise Refused(404, f"no dry run of {len(body)} write")

    assert [each.level for each in remarks_on(SimpleNamespace(post=post), [write])] == levels
