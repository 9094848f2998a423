"""What a server sends to Consul for a request that it cannot trust."""

import json

import pytest

from lictor.client.http.keep_alive import Response
from lictor.registry.errors import InvalidRequest
from lictor.registry.http.api.table import GROUPS
from lictor.registry.migration.forwarding.slots import RESERVED, Shares
from lictor.registry.migration.forwarding.translation import response_to, target_of
from lictor.registry.model.migration.forwarding import FORWARDED, KEY, ForwardedRequest

ROUTES = {(route.method, route.path): route for group in GROUPS for route in group.rows}
OF_OLDER_AGENTS = {f"/v1/acl/{name}" for name in ("create", "update", "clone/{id}", "destroy/{id}")}


def test_every_forwarded_route_exists_and_keeps_its_parameters():
    for key, declared in FORWARDED.items():
        if key[1] in OF_OLDER_AGENTS:
            continue
        assert set(ROUTES[key].query) - {"dc"} <= set(declared.parameters), key


@pytest.mark.parametrize(
    "sent",
    [
        ForwardedRequest("GET", "/v1/snapshot"),
        ForwardedRequest("POST", KEY, "a"),
        ForwardedRequest("GET", KEY, "../agent/self"),
        ForwardedRequest("GET", KEY, "/a"),
        ForwardedRequest("PUT", "/v1/acl/token/{accessor}/clone", ".."),
        ForwardedRequest("GET", KEY, "a", {"dc": "other"}),
        ForwardedRequest("GET", KEY, "a", {"token": ""}),
        ForwardedRequest("GET", KEY, "a", {"index": "1"}),
    ],
)
def test_an_undeclared_request_is_refused(sent):
    with pytest.raises(InvalidRequest):
        target_of(sent)


def test_names_and_values_are_escaped():
    sent = ForwardedRequest("PUT", KEY, "%2e%2e/é?#\r\n", {"cas": "1&dc=x;y"})
    assert target_of(sent) == "/v1/kv/%252e%252e/%C3%A9%3F%23%0D%0A?cas=1%26dc%3Dx%3By"


def test_only_the_checks_of_sessions_are_renamed():
    session = {"Name": "lictorHealth", "NodeChecks": ["a", "lictorHealth"], "Checks": None}
    response = Response(200, {"content-length": "1"}, json.dumps([session]).encode())
    listed = response_to(ForwardedRequest("GET", "/v1/session/list"), response)
    assert json.loads(listed.body) == [session | {"NodeChecks": ["a", "serfHealth"]}]
    assert not listed.headers
    assert response_to(ForwardedRequest("GET", KEY, "a"), response).body == response.body


@pytest.mark.parametrize("limit", [60, 200, 1000, 100_000])
def test_the_shares_fit_consuls_limit(limit):
    shares = Shares(None, limit)
    counts = [each.count for each in (shares.writes, shares.reads, shares.renewals, shares.polls)]
    assert min(counts) > 0
    assert sum(counts) + shares.max_watches + RESERVED <= limit


def test_a_field_that_consul_lacks_is_explained_by_the_migration():
    refusal = Response(400, {}, b'json: unknown field "TemplatedPolicies"')
    response = response_to(ForwardedRequest("PUT", "/v1/acl/token"), refusal)
    assert (response.status, response.body.startswith(refusal.body)) == (400, True)
    assert b"lictor migrate" in response.body
