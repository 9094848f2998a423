"""Identifiers as certificates carry them."""

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from lictor.connect.ca import spiffe
from lictor.connect.ca.spiffe import (
    AgentIdentity,
    AuthorityIdentity,
    GatewayIdentity,
    NotAnIdentity,
    ServerIdentity,
    ServiceIdentity,
)

DOMAIN = "11111111-2222-3333-4444-555555555555.consul"

KNOWN = {
    f"spiffe://{DOMAIN}/ns/default/dc/dc1/svc/web": ServiceIdentity(DOMAIN, "dc1", "web"),
    f"spiffe://{DOMAIN}/ns/other/dc/dc2/svc/a%20b": ServiceIdentity(DOMAIN, "dc2", "a b", "other"),
    f"spiffe://{DOMAIN}/agent/client/dc/dc1/id/n1": AgentIdentity(DOMAIN, "dc1", "n1"),
    f"spiffe://{DOMAIN}/gateway/mesh/dc/dc1": GatewayIdentity(DOMAIN, "dc1"),
    f"spiffe://{DOMAIN}/agent/server/dc/dc1": ServerIdentity(DOMAIN, "dc1"),
    f"spiffe://{DOMAIN}": AuthorityIdentity(DOMAIN),
}


@pytest.mark.parametrize("text", KNOWN)
def test_reads_and_writes_every_kind(text):
    assert spiffe.parse(text) == KNOWN[text]
    assert KNOWN[text].uri == text


@pytest.mark.parametrize(
    "text",
    [
        "",
        "web",
        "https://x/ns/default/dc/dc1/svc/web",
        "spiffe://",
        "spiffe://x/",
        "spiffe://x",
        "spiffe://x/ns/default/dc/dc1/svc/",
        "spiffe://x/ns/default/dc/dc1/svc/a/b",
        "spiffe://x/ns/default/dc/dc1/svc/%ff",
        "spiffe://[x/ns/default/dc/dc1/svc/a",
        "spiffe://x/ns/default/dc/dc1/svc/" + "a" * 3000,
    ],
)
def test_invalid_spiffe_ids_are_rejected(text):
    with pytest.raises(NotAnIdentity):
        spiffe.parse(text)


segments = st.text(st.characters(exclude_categories=["Cs"]), min_size=1, max_size=40)


@given(service=segments, datacenter=segments)
def test_any_service_name_round_trips(service, datacenter):
    identity = ServiceIdentity(DOMAIN, datacenter, service)
    assert spiffe.parse(identity.uri) == identity


@given(st.text(max_size=80))
def test_any_text_is_an_identity_or_refused(text):
    with suppress(NotAnIdentity):
        spiffe.parse(text)
