"""JWT requirements of intentions, from the entries to the verdict."""

import base64
import json

import jwt
import pytest
from support.jwt_issuer import Issuer

from lictor.connect.intentions.flows import Flow
from lictor.connect.intentions.jwt_authn import Authenticator
from lictor.connect.intentions.match import decide
from lictor.connect.intentions.permissions import Request
from lictor.connect.intentions.plan import changes
from lictor.registry.config_entries.validation import kind_of, read_entry, read_intentions
from lictor.registry.errors import Refused
from lictor.registry.http.api.intentions.responses import intentions

NOW = 1_000_000
ISSUER = Issuer()
STAFF = {"Providers": [{"Name": "staff"}]}
ADMIN = {"Providers": [{"Name": "staff", "VerifyClaims": [{"Path": ["a", "b"], "Value": "x"}]}]}


def rules(jwt=STAFF, **source):
    source = {"Name": "web"} | (source or {"Action": "allow"})
    return intentions([read_intentions({"Name": "api", "JWT": jwt, "Sources": [source]})])


def bearer(token):
    return (("Authorization", f"Bearer {token}"),)


def ask(headers=(), path="/", among=None, jwks=ISSUER.jwks, **fields):
    provider = read_entry(*kind_of(ISSUER.entry(**fields)))
    tokens = Authenticator([provider], {"staff": jwks}).tokens(path, headers, now=NOW)
    verdict = decide(
        among or rules(),
        source="web",
        destination="api",
        default_allow=True,
        request=Request(method="GET", path=path, headers=headers),
        jwt_refusal=tokens.refusal,
    )
    return verdict, dict(tokens.forwarded(headers))


@pytest.mark.parametrize(
    ("token", "refusal"),
    [
        (ISSUER.token(aud="shop"), ""),
        (ISSUER.token(aud=["other", "shop"], exp=NOW - 30, nbf=NOW + 30), ""),
        (ISSUER.token(aud="shop", exp=NOW - 31), "(exp)"),
        (ISSUER.token(aud="shop", exp=...), "(exp)"),
        (ISSUER.token(aud="shop", exp=0), "(exp)"),
        (ISSUER.token(aud="shop", exp="never"), "exp is not a number"),
        (ISSUER.token(aud="shop", nbf=NOW + 31), "(nbf)"),
        (ISSUER.token(aud="shop", iss="other"), "(iss)"),
        (ISSUER.token(aud="shops"), "(aud)"),
        (ISSUER.token(), "(aud)"),
        (Issuer().token(aud="shop"), "signature"),
        (jwt.encode({"iss": "bakery", "aud": "shop"}, None, "none"), "signature"),
        (jwt.encode({"iss": "bakery", "aud": "shop"}, jwt.Key.from_secret("k" * 32)), "signature"),
        ("a.b.c", "malformed"),
        ("é", "malformed"),
    ],
    ids=lambda each: each[:22] if len(each) < 40 else "token",
)
def test_only_a_valid_token_is_accepted(token, refusal):
    verdict, _ = ask(bearer(token), Audiences=["shop"])
    assert verdict.allowed == (not refusal)
    assert refusal in verdict.reason


@pytest.mark.parametrize("audience", ["another-app", ["another-app"], "", [], None])
def test_a_provider_without_audiences_refuses_a_token_that_has_one(audience):
    assert ask(bearer(ISSUER.token()))[0].allowed
    assert "(aud)" in ask(bearer(ISSUER.token(aud=audience)))[0].reason


def test_a_shared_secret_verifies_as_in_envoy():
    secret = b"k" * 32
    jwk = {"kty": "oct", "alg": "HS256", "k": base64.urlsafe_b64encode(secret).decode()}
    for key, allowed in ((secret, True), (b"x" * 32, False)):
        token = jwt.encode({"iss": "bakery", "exp": NOW}, jwt.Key.from_secret(key))
        assert ask(bearer(token), jwks=json.dumps({"keys": [jwk]}))[0].allowed is allowed


def test_without_a_token_keys_or_a_request_it_fails_closed():
    assert "no token" in ask()[0].reason
    assert "keys are not available" in ask(bearer(ISSUER.token()), jwks="")[0].reason
    assert "several tokens" in ask(bearer(ISSUER.token()) + bearer("other"))[0].reason
    asked = {"source": "web", "destination": "api", "default_allow": True}
    connection = decide(rules(), **asked)
    assert (connection.allowed, connection.blind) == (False, True)
    assert not decide(rules(), request=Request(method="GET", path="/"), **asked).allowed


def test_locations_replace_the_default_ones():
    token = ISSUER.token()
    assert ask(path=f"/?x=1&access_token={token}")[0].allowed
    locations = [
        {"Header": {"Name": "X-Token", "ValuePrefix": "t=", "Forward": True}},
        {"QueryParam": {"Name": "t"}},
        {"Cookie": {"Name": "session"}},
    ]
    assert not ask(bearer(token), Locations=locations)[0].allowed
    assert ask(path=f"/?t={token}", Locations=locations)[0].allowed
    assert ask((("Cookie", f"a=b; session={token}"),), Locations=locations)[0].allowed
    verdict, forwarded = ask((("x-token", f"t={token}"),), Locations=locations)
    assert (verdict.allowed, list(forwarded)) == (True, ["x-token"])


def test_the_payload_is_forwarded_and_cannot_be_supplied_by_the_caller():
    forwarding = {"HeaderName": "X-User", "PadForwardPayloadHeader": True}
    headers = (*bearer(ISSUER.token(sub="a")), ("x_user", "mine"), ("X-User", "mine"))
    _, forwarded = ask(headers, Forwarding=forwarding)
    assert list(forwarded) == ["x-user"]
    assert json.loads(base64.urlsafe_b64decode(forwarded["x-user"]))["sub"] == "a"
    assert ask(headers[1:], among=rules(None), Forwarding=forwarding)[1] == {}


def test_a_permission_requires_its_claims_and_does_not_fall_through():
    permissions = [
        {"Action": "allow", "HTTP": {"PathPrefix": "/admin"}, "JWT": ADMIN},
        {"Action": "allow", "HTTP": {"PathPrefix": "/"}},
    ]
    among = rules(None, Permissions=permissions)
    assert ask(among=among)[0].allowed
    for claim, allowed in (({"b": "x"}, True), ({"b": ["y", "x"]}, True), ("x", False)):
        assert ask(bearer(ISSUER.token(a=claim)), "/admin", among)[0].allowed is allowed
    assert not ask(among=rules(Permissions=permissions))[0].allowed


def test_a_plan_says_that_a_new_requirement_may_break_requests_and_breaks_connections():
    common = {"source": "web", "destination": "api", "allowed": True, "rule": "", "count": 1}
    common |= {"first_seen": 1, "last_seen": 1}
    flows = [
        Flow(protocol="http", method="GET", path="/", **common),
        Flow(protocol="tcp", **common),
    ]
    found = changes(flows, before=rules(None), after=rules(), default_allow=False)
    assert [each.effect for each in found] == ["may break", "breaks"]
    assert changes(flows, before=rules(), after=rules(), default_allow=False) == []


@pytest.mark.parametrize(
    ("fields", "named"),
    [
        ({"JSONWebKeySet": None}, "JSONWebKeySet is required"),
        ({"JSONWebKeySet": {}}, "Local or Remote"),
        ({"JSONWebKeySet": {"Local": {"JWKS": "{}"}}}, "JSONWebKeySet.Local.JWKS"),
        ({"JSONWebKeySet": {"Remote": {"URI": "file:///keys"}}}, "JSONWebKeySet.Remote.URI"),
        ({"Locations": [{}]}, r"Locations\[0\]"),
        ({"Locations": [{"Cookie": {}}]}, r"Locations\[0\]"),
        ({"Forwarding": {"HeaderName": "a\r\nb"}}, "Forwarding.HeaderName"),
        ({"Forwarding": {"HeaderName": "Content-Length"}}, "Forwarding.HeaderName"),
        ({"ClockSkewSeconds": -1}, "ClockSkewSeconds"),
    ],
)
def test_an_invalid_provider_is_refused_by_field_name(fields, named):
    with pytest.raises(Refused, match=named):
        read_entry(*kind_of(ISSUER.entry(**fields)))


def test_a_requirement_without_providers_counts_as_unset():
    assert rules({"Providers": []}) == rules(None)
