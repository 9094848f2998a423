"""Logins against an identity provider and a Kubernetes API server, in virtual time."""

import asyncio
import base64
import json

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from support.catalog import auth_method

from lictor.raft.simulation.world import World
from lictor.registry.acl.auth import http_client, jwks, validator
from lictor.registry.errors import Overloaded, PermissionDenied, Refused

BASE = "https://id.example"
KEY, NEW_KEY = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
JWKS = {"JWKSURL": f"{BASE}/keys"}
DISCOVERY = {"OIDCDiscoveryURL": BASE, "JWTSupportedAlgs": ["ES256"]}
KUBERNETES = {"Host": BASE, "ServiceAccountJWT": "ours"}


def jwk(key, kid, algorithm="ES256"):
    found = jwt.get_algorithm_by_name(algorithm).to_jwk(key.public_key(), as_dict=True)
    return {**found, "kid": kid}


class Provider:
    """A provider that answers after ``delay``, and a prover that asks it."""

    def __init__(self, world):
        self.run, self.clock = world.run, world.host("s1").runtime.clock
        self.prover = validator.LoginValidator(self.clock, self)
        self.requests, self.bodies, self.delay = [], [], 0.1
        self.documents = {
            "openid-configuration": {"issuer": BASE, "jwks_uri": f"{BASE}/keys"},
            "keys": {"keys": [jwk(KEY, "old")]},
            "web": {},
        }

    async def ask(self, url, *, ca_cert, token="", body=None):
        self.requests.append(url)
        self.bodies.append(body)
        found = self.documents.get(url.rpartition("/")[2])
        await asyncio.sleep(self.delay)
        if found is None:
            raise Refused("503 Service Unavailable")
        if isinstance(found, Exception):
            raise found
        return found

    def token(self, key=KEY, kid="old", algorithm="ES256", **changes):
        """Integers in ``iat``, ``nbf`` and ``exp`` count from now; ``None`` leaves a claim out."""
        claims = {"iss": BASE, "iat": 0, "exp": 3600, **changes}
        for name in ("iat", "nbf", "exp"):
            if type(claims.get(name)) is int:
                claims[name] += int(self.clock.wall())
        payload = json.dumps({name: one for name, one in claims.items() if one is not None})
        signer = None if key is None else jwt.Key.load(key, algorithm)
        return jwt.PyJWS().encode(payload.encode(), signer, algorithm, {"kid": kid} if kid else {})

    def prove(self, token, config=JWKS):
        kind = "kubernetes" if "Host" in config else "jwt"
        return self.prover.prove(auth_method("m", kind, config), token, {})

    def refusal(self, token=None, config=JWKS):
        """Why the login is refused; empty where it succeeds."""
        try:
            self.run(self.prove(self.token() if token is None else token, config))
        except Refused as error:
            return str(error)
        return ""

    def together(self, tokens, config=JWKS):
        async def log_in():
            logins = (self.prove(token, config) for token in tokens)
            return await asyncio.gather(*logins, return_exceptions=True)

        return [type(outcome) for outcome in self.run(log_in())]

    def wait(self, seconds):
        self.run(asyncio.sleep(seconds))


@pytest.fixture
def provider():
    with World(seed=1) as world:
        yield Provider(world)


def test_an_https_issuer_cannot_have_its_keys_fetched_by_plain_http(provider):
    provider.documents["openid-configuration"]["jwks_uri"] = f"{BASE}/keys".replace("https", "http")
    assert "https" in provider.refusal(config=DISCOVERY)
    assert all(url.startswith("https:") for url in provider.requests)


# -- claims --------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("config", "claims", "refusal"),
    [
        (DISCOVERY, {}, ""),
        (DISCOVERY, {"iss": "https://other.example"}, "OIDCDiscoveryURL"),
        (DISCOVERY, {"iss": f"{BASE}/"}, "OIDCDiscoveryURL"),
        (DISCOVERY, {"iss": None}, "OIDCDiscoveryURL"),
        (DISCOVERY, {"exp": None}, "no expiration time"),
        (DISCOVERY, {"exp": -30}, "expired"),
        (DISCOVERY | {"ClockSkewLeeway": 60 * 10**9}, {"exp": -30}, ""),
        (DISCOVERY, {"iat": None}, ""),
        (DISCOVERY, {"nbf": 300}, "not valid yet"),
        (DISCOVERY, {"aud": "any"}, "needs BoundAudiences"),
        (DISCOVERY, {"aud": ["any", "other"]}, "needs BoundAudiences"),
        (DISCOVERY | {"BoundAudiences": []}, {"aud": ""}, "needs BoundAudiences"),
        (DISCOVERY | {"BoundAudiences": ["us"]}, {"aud": ["any", "us"]}, ""),
        (DISCOVERY | {"BoundAudiences": ["us"]}, {"aud": "any"}, "is in BoundAudiences"),
        (DISCOVERY | {"BoundAudiences": ["us"]}, {}, "is in BoundAudiences"),
        (DISCOVERY | {"BoundIssuer": "other"}, {}, "BoundIssuer"),
        ({"OIDCDiscoveryURL": BASE}, {}, "only RS256"),
        (JWKS, {"iss": "other", "exp": -30}, ""),
        (JWKS | {"JWTSupportedAlgs": ["RS256"]}, {}, "algorithm ES256"),
        (JWKS | {"ExpirationLeeway": "9" * 400}, {"exp": None}, ""),
        (JWKS, {"aud": "any"}, "needs BoundAudiences"),
        (JWKS, {"iat": -900, "nbf": 0, "exp": None}, ""),
        (JWKS, {"iat": 3600, "nbf": -10}, "issue time"),
        (JWKS, {"iat": 300}, "(iat)"),
        (JWKS, {"nbf": 300}, "(nbf)"),
        (JWKS, {"iat": None}, "NotBeforeLeeway"),
        (JWKS, {"iat": None, "exp": 200}, ""),
        (JWKS | {"NotBeforeLeeway": 3600 * 10**9}, {"iat": None}, ""),
        (JWKS, {"iat": -900, "exp": None}, "ExpirationLeeway"),
        (JWKS, {"iat": -900, "exp": -300}, "(exp)"),
        *(
            (JWKS | {"BoundAudiences": ["us", "5"]}, {"aud": wrong}, "aud is neither")
            for wrong in ({"us": 1}, 5, [5], ["us", {}], False)
        ),
        *(
            (config, {name: wrong}, f"{name} is not a number")
            for config, name in ((JWKS, "exp"), (JWKS, "nbf"), (DISCOVERY, "iat"))
            for wrong in ("1", True, [1], 1e300)
        ),
        (JWKS, {"exp": 10**400}, "malformed"),
        (JWKS, {"exp": float("nan")}, "malformed"),
        (JWKS, {"iss": 5}, "iss is not a string"),
        (JWKS, {"sub": []}, "sub is not a string"),
    ],
)
def test_registered_claims_are_validated(provider, config, claims, refusal):
    found = provider.refusal(provider.token(**claims), config)
    assert refusal in found
    assert bool(found) == bool(refusal)


@pytest.mark.parametrize(
    ("pointer", "value"),
    [
        ("/https:~1~1x.example~1team", "a"), ("/m~0n", "b"), ("/~01", "c"), ("/groups/0", "d"),
        ("/groups/1/name", "e"), ("/by/0", "f"), ("/groups/2", None), ("/groups/-", None),
        ("/groups/-1", None), ("/groups/00", None), ("/groups/0/0", None),
    ],
)  # fmt: skip
def test_claim_mappings_are_json_pointers(provider, pointer, value):
    claims = {"https://x.example/team": "a", "m~n": "b", "~1": "c", "by": {"0": "f"}}
    token = provider.token(groups=["d", {"name": "e"}], **claims)
    proven = provider.run(provider.prove(token, JWKS | {"ClaimMappings": {pointer: "v"}}))
    assert proven.variables.get("value.v") == value


@pytest.mark.parametrize(
    "header",
    [
        b"[" * 20_000, b"[]", b"\xff", b'{"alg":[]}', b'{"alg":{}}', b'{"alg":"none"}',
        b'{"alg":"HS256"}', b'{"alg":"ES256","kid":5}', b'{"alg":"ES256","kid":"\\ud800"}',
        b'{"alg":"ES256","crit":["\\ud800"]}', b'{"alg":"ES256","crit":[[]]}', b'{"alg":"RS256"}',
        b'{"alg":"EdDSA"}', b'{"alg":"ES512"}', b'{"alg":"ES256","b64":false}', b" " * 70_000,
        b'{"alg":' + b"9" * 5000 + b"}",
    ],
    ids=lambda header: repr(header[:40]),
)  # fmt: skip
def test_a_malformed_token_is_refused_in_plain_text(provider, header):
    token = base64.urlsafe_b64encode(header).decode().rstrip("=") + ".e30.AAAA"
    assert provider.refusal(token).encode()
    assert provider.refusal("\ud800" + token).encode()


@pytest.mark.parametrize("payload", [b"[]", b"\xff", b'{"a":"\xff"}', b'{"a":' * 8000])
def test_a_non_object_payload_is_refused(provider, payload):
    token = jwt.PyJWS().encode(payload, jwt.Key.load(KEY, "ES256"))
    assert "not a JSON object" in provider.refusal(token)


# -- keys ----------------------------------------------------------------------------------------


def test_keys_of_every_type_are_used_and_unusable_ones_ignored(provider):
    edwards, large = ed25519.Ed25519PrivateKey.generate(), rsa.generate_private_key(65537, 2048)
    provider.documents["keys"] = {
        "keys": [
            5, {}, {"kty": "oct", "k": "AAAA"}, {"kty": "RSA", "n": 5, "e": []}, {"kty": []},
            {"kty": "RSA", "n": "AA", "e": "AA"}, {"kty": "EC", "crv": "P-256", "x": "!", "y": "A"},
            {"kty": "EC", "alg": "none"}, {"kty": "OKP", "crv": "X25519", "x": "AA"},
            jwk(edwards, "e", "EdDSA"), jwk(large, "r", "RS256"), jwk(KEY, "old"),
        ]
    }  # fmt: skip
    for key, algorithm in ((edwards, "EdDSA"), (large, "RS256"), (large, "PS256"), (KEY, "ES256")):
        assert not provider.refusal(provider.token(key, "", algorithm))


@pytest.mark.parametrize("config", [JWKS, DISCOVERY])
@pytest.mark.parametrize("broken", [None, [], {"keys": 5}, {"keys": [{}] * 257}])
def test_the_last_good_keys_outlast_an_outage(provider, config, broken):
    assert not provider.refusal(config=config)
    provider.documents = {"keys": broken}
    provider.wait(600)
    assert not provider.refusal(config=config)
    unknown = provider.refusal(provider.token(NEW_KEY, "new"), config)
    assert "503" in unknown or "the provider" in unknown


def test_a_provider_that_hangs_delays_a_known_key_briefly(provider):
    assert not provider.refusal()
    provider.wait(600)
    provider.delay, start = 10.0, provider.clock.now()
    assert [provider.refusal() for _ in range(5)] == [""] * 5
    assert provider.clock.now() - start == pytest.approx(jwks.REFRESH_WAIT, abs=0.1)
    provider.wait(10)


@pytest.mark.parametrize("kid", ["new", "old", ""])
def test_a_key_published_just_now_works_at_once(provider, kid):
    assert not provider.refusal(config=DISCOVERY)
    provider.documents = {"keys": {"keys": [jwk(NEW_KEY, kid)]}}  # and discovery is down
    assert not provider.refusal(provider.token(NEW_KEY, kid), DISCOVERY)


def test_a_withdrawn_key_stops_working(provider):
    assert not provider.refusal()
    provider.documents["keys"] = {"keys": []}
    provider.wait(jwks.MAX_AGE)
    assert "signature" in provider.refusal()


@pytest.mark.parametrize("up", [True, False])
def test_forged_tokens_cause_fetches_at_a_bounded_rate(provider, up):
    provider.delay = 0.0
    if not up:
        provider.documents = {}
    for number in range(100):
        assert provider.refusal(provider.token(NEW_KEY, str(number)))
        provider.wait(0.05)
    assert len(provider.requests) <= jwks.FETCH_BURST + 5 / jwks.FETCH_INTERVAL
    provider.documents["keys"] = {"keys": [jwk(NEW_KEY, "new")]}
    provider.wait(jwks.FETCH_INTERVAL)
    assert not provider.refusal(provider.token(NEW_KEY, "new"))


def test_concurrent_logins_share_one_fetch_and_their_number_is_bounded(provider):
    outcomes = provider.together([provider.token()] * (validator.MAX_PENDING + 2))
    assert outcomes == [validator.Identity] * validator.MAX_PENDING + [Overloaded] * 2
    assert len(provider.requests) == 1


def test_a_cancelled_login_does_not_cancel_the_fetch_of_another(provider):
    async def log_in():
        first, second = (asyncio.create_task(provider.prove(provider.token())) for _ in range(2))
        await asyncio.sleep(provider.delay / 2)
        first.cancel()
        return await second

    assert isinstance(provider.run(log_in()), validator.Identity)
    assert len(provider.requests) == 1


def test_logins_that_try_many_keys_take_turns_with_the_event_loop(provider, monkeypatch):
    provider.documents["keys"] = {"keys": [jwk(KEY, "old")] * 20}
    assert not provider.refusal()
    tried = []
    monkeypatch.setattr(validator.jwt.SignedToken, "is_signed_by", lambda *_: tried.append(1))

    async def most_per_iteration():
        logins = asyncio.gather(
            *(provider.prove(provider.token()) for _ in range(10)), return_exceptions=True
        )
        counts = []
        for _ in range(50):
            await asyncio.sleep(0)
            counts.append(len(tried))
            tried.clear()
        await logins
        return max(counts)

    assert provider.run(most_per_iteration()) == 1


# -- Kubernetes ----------------------------------------------------------------------------------


def review(provider, username, authenticated=True, **more):
    status = {"authenticated": authenticated, "user": {"username": username}, **more}
    provider.documents["tokenreviews"] = {"status": status}


@pytest.mark.parametrize(
    "username",
    [
        "default:web", "oidc:web", "system:node:web", "system:serviceaccount:web", None,
        "system:serviceaccount:a:b:web", "system:serviceaccount::web",
        "system:serviceaccount:..:web", "system:serviceaccount:a:../web",
        "x:system:serviceaccount:a:web", "system:serviceaccount:a:web\n",
    ],
)  # fmt: skip
def test_only_a_service_account_logs_in_by_kubernetes(provider, username):
    review(provider, username)
    assert "service account" in provider.refusal(config=KUBERNETES)
    assert len(provider.requests) == 1


def test_a_token_review_must_report_authenticated(provider):
    review(provider, "system:serviceaccount:default:web", authenticated="false")
    with pytest.raises(PermissionDenied):
        provider.run(provider.prove(provider.token(), KUBERNETES))


@pytest.mark.parametrize("found", [["lictor"], ["api", "mesh"]])
def test_a_token_review_asks_for_the_audiences_of_the_method(provider, found):
    review(provider, "system:serviceaccount:default:web", audiences=found)
    assert not provider.refusal(config=KUBERNETES | {"Audiences": ["lictor", "mesh"]})
    assert list(provider.bodies[0]["spec"]["audiences"]) == ["lictor", "mesh"]


@pytest.mark.parametrize("found", [None, [], ["api"], "lictor", {"lictor": 1}, [["lictor"]]])
def test_a_token_review_must_confirm_an_audience_only_if_the_method_has_some(provider, found):
    review(provider, "system:serviceaccount:default:web", audiences=found)
    assert not provider.refusal(config=KUBERNETES)
    assert "audiences" not in provider.bodies[0]["spec"]
    with pytest.raises(PermissionDenied):
        provider.run(provider.prove(provider.token(), KUBERNETES | {"Audiences": ["lictor"]}))


@pytest.mark.parametrize(
    ("denied", "permission"),
    [("tokenreviews", "create tokenreviews"), ("web", "get serviceaccounts")],
)
def test_a_login_names_the_permission_that_the_reviewer_lacks(provider, denied, permission):
    review(provider, "system:serviceaccount:default:web")
    provider.documents[denied] = http_client.Forbidden("403 Forbidden")
    found = provider.refusal(config=KUBERNETES)
    assert all(part in found for part in ("ServiceAccountJWT", permission, "403"))


def test_reviews_wait_for_a_turn_but_not_for_long(provider):
    review(provider, "system:serviceaccount:default:web")
    tokens = [provider.token()] * (validator.MAX_REVIEWS + 1)
    assert set(provider.together(tokens, KUBERNETES)) == {validator.Identity}
    provider.delay = 9.0
    assert provider.together(tokens, KUBERNETES)[-2:] == [validator.Identity, Overloaded]
