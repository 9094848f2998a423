"""The defaults and bounds of an invitation."""

import pytest

from lictor.registry.errors import InvalidRequest
from lictor.registry.hosts.invitation_rules import HOUR, new_invitation
from lictor.registry.model.host_api import InvitationRequest


def made(fields):
    return new_invitation(InvitationRequest(**{"datacenter": "dc1"} | fields), "0" * 64, now=0)


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, (HOUR, 1, 0)),
        ({"name_prefix": "web-"}, (720 * HOUR, 1000, 72 * HOUR)),
        ({"name_prefix": "s", "server": True, "max_hosts": 3}, (720 * HOUR, 3, 0)),
        ({"name_prefix": "web-", "remove_after": "0", "ttl": "90s"}, (90, 1000, 0)),
        ({"remove_after": "10m", "addresses": ("[::1]:8300", "a.example:1")}, (HOUR, 1, 600)),
    ],
)
def test_the_defaults_depend_on_the_kind(fields, expected):
    found = made(fields)
    assert (found.expires_at, found.max_hosts, found.remove_after) == expected


@pytest.mark.parametrize(
    "fields",
    [
        *({"ttl": text} for text in ("0", "-1h", "soon", "9" * 30 + "h")),
        *({"name_prefix": text} for text in ("-", "Web", "web*", "a" * 63)),
        *({"addresses": (text,)} for text in ("a", "a:0", "a:65536", "::1:8300")),
        {"name": "a.b"},
        {"name": "web-1", "name_prefix": "web-"},
        {"datacenter": "a/b"},
        {"max_hosts": 2},
        {"max_hosts": -1, "name_prefix": "a"},
        {"remove_after": "1m"},
        {"remove_after": "1h", "server": True},
        {"bootstrap_expect": 3},
    ],
)
def test_a_senseless_request_is_refused(fields):
    with pytest.raises(InvalidRequest):
        made(fields)
