"""Tokens that OpenSSL signed get one verdict from an API gateway and from both sidecars."""

import json
import threading
import time
from contextlib import ExitStack
from http.server import ThreadingHTTPServer
from types import SimpleNamespace

import httpx
import pytest
from support.envoy import Envoy, Reflect, get, wait_for_status, xds_agent
from support.jwt_issuer import Issuer
from support.openssl_jwt import ALGORITHMS, OpenSSLIssuer
from support.processes import free_port
from support.sidecars import Sidecar, register

pytestmark = [pytest.mark.slow, pytest.mark.needs_envoy, pytest.mark.needs_openssl]

AUDIENCE = "https://api.test/"
VALID = {"iss": "bakery", "aud": AUDIENCE, "exp": 2**33}
CLAIMS = {"verified": True, "level": "3", "scope": "read", "role": "admin", "id": str(2**53)}
"""The path ``/NAME`` requires that claim."""
PLAIN = {"Issuer": "plain", "Forwarding": {"HeaderName": "x-claims"}}
"""A provider without audiences."""
PLACES = ("gateway", "envoy", "built-in")
ACCEPTED, INVALID, FORBIDDEN = [200, 200, 200], [401, 403, 403], [403, 403, 403]


class Application(Reflect):
    """Also publishes the key sets in ``server.key_sets``, by path."""

    def do_GET(self):  # noqa: N802 - as http.server names it
        if self.path not in self.server.key_sets:
            super().do_GET()
            return
        self.server.fetches.append(self.path)
        self.reply(self.server.key_sets[self.path].encode())

    def do_PUT(self):  # noqa: N802 - likewise
        self.reply(self.rfile.read(int(self.headers["Content-Length"])))

    def reply(self, body):
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def configure(agent, port, application_port):
    def write(kind, name, **fields):
        agent.put("/v1/config", {"Kind": kind, "Name": name, **fields})

    def route(name, rules):
        write("http-route", name, Parents=[{"Name": "front"}], Hostnames=[name], Rules=rules)

    providers = {"staff": "staff", "twin": "staff", "rotating": "rotating", "plain": "plain"}
    for name, published in providers.items():
        keys = {"Remote": {"URI": f"http://127.0.0.1:{application_port}/keys/{published}"}}
        fields = PLAIN if name == "plain" else {"Issuer": "bakery", "Audiences": [AUDIENCE]}
        write("jwt-provider", name, JSONWebKeySet=keys, **fields)
    required = {f"/{name}": {"Name": name} for name in providers} | {
        f"/{claim}": {"Name": "staff", "VerifyClaims": [{"Path": [claim], "Value": value}]}
        for claim, value in CLAIMS.items()
    }
    permissions, rules = [{"Action": "allow", "HTTP": {"PathExact": "/open"}}], []
    for path, provider in required.items():
        jwt = {"JWT": {"Providers": [provider]}}
        permissions.append({"Action": "allow", "HTTP": {"PathExact": path}} | jwt)
        rules.append(
            {
                "Matches": [{"Path": {"Match": "exact", "Value": path}}],
                "Filters": jwt | {"URLRewrite": {"Path": "/open"}},
                "Services": [{"Name": "envoy"}],
            }
        )
    write("api-gateway", "front", Listeners=[{"Port": port, "Protocol": "http"}])
    for name in PLACES[1:]:
        write("service-defaults", name, Protocol="http")
        write("service-intentions", name, Sources=[{"Name": "front", "Permissions": permissions}])
        register(agent, name, application_port)
        route(name, [{"Services": [{"Name": name}]}])
    route("gateway", rules)


def headers(place, token):
    return {"Host": place, "Authorization": f"Bearer {token}"}


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    """A gateway with a host name for each place at which a token is verified."""
    directory, port = tmp_path_factory.mktemp("jwt"), free_port()
    issuer = OpenSSLIssuer(directory)
    with ExitStack() as stack:
        agent = xds_agent(directory / "agent")
        stack.callback(agent.kill)
        server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Application))
        keys, server.fetches = json.dumps({"keys": issuer.keys}), []
        server.key_sets = {
            "/keys/staff": keys,
            "/keys/plain": keys,
            "/keys/rotating": Issuer().jwks,
        }
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        stack.callback(server.shutdown)
        configure(agent, port, server.server_port)
        flags = ["-gateway=api", "-register", "-service=front", f"-address=127.0.0.1:{free_port()}"]
        sidecar = Sidecar(agent, ["-sidecar-for=built-in"], directory).launch()
        stack.callback(sidecar.stop)
        envoys = [Envoy(agent, each, directory) for each in (flags, ["-sidecar-for=envoy"])]
        for each in envoys:
            stack.callback(each.launch().kill)
        for each in (sidecar, *envoys):
            each.start()
        for place in PLACES:
            wait_for_status(port, 200, "/staff", headers(place, issuer.token(VALID)))
        yield SimpleNamespace(port=port, issuer=issuer, server=server)


def statuses(mesh, token, path="/staff"):
    return [get(mesh.port, path, headers(place, token)).status for place in PLACES]


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_a_signature_holds_only_for_its_payload(mesh, algorithm):
    token, other = (mesh.issuer.token(VALID | {"sub": each}, algorithm) for each in "ab")
    assert statuses(mesh, token) == ACCEPTED
    assert statuses(mesh, f"{token.rpartition('.')[0]}.{other.rpartition('.')[2]}") == INVALID


@pytest.mark.parametrize(
    "header",
    [
        {"alg": "none"},
        {"alg": "rs256"},
        {"alg": "HS256"},
        {"kid": "ES256"},
        {"crit": ["x"], "x": 1},
    ],
    ids=str,
)
def test_a_wrong_header_is_refused(mesh, header):
    assert statuses(mesh, mesh.issuer.token(VALID, **header)) == INVALID


@pytest.mark.parametrize(
    ("claims", "expected"),
    [
        ({"aud": ["other", AUDIENCE]}, ACCEPTED),
        ({"aud": "api.test"}, FORBIDDEN),
        ({"aud": "http://api.test/"}, FORBIDDEN),
        ({"aud": ["https://api.test"]}, FORBIDDEN),
        ({"aud": ...}, FORBIDDEN),
        ({"iss": ...}, INVALID),
        ({"iss": "Bakery"}, INVALID),
        ({"exp": 2**33 + 0.5, "nbf": 0, "iat": 2**33}, ACCEPTED),
        ({"exp": ...}, INVALID),
        ({"exp": 0}, INVALID),
        ({"exp": 0.5}, INVALID),
        ({"exp": -1}, INVALID),
        ({"exp": None}, INVALID),
        ({"exp": str(2**33)}, INVALID),
        ({"nbf": 2**33}, INVALID),
        ({"nbf": 2**64}, INVALID),
        ({"nbf": 1e30}, INVALID),
    ],
    ids=str,
)
def test_registered_claims_are_checked_exactly(mesh, claims, expected):
    payload = {name: value for name, value in (VALID | claims).items() if value is not ...}
    assert statuses(mesh, mesh.issuer.token(payload)) == expected


@pytest.mark.parametrize(
    ("claim", "matching", "others"),
    [
        ("verified", [True, "true", [True]], [False, 1, "True", None, {"true": True}]),
        ("level", [3, 3.0, "3", [1, 3]], [3.5, 30, "03", [[3]]]),
        (
            "scope",
            ["read", "read b", "a read", "a read b", ["read"]],
            ["reader", "a,read", ["a read"]],
        ),
        ("role", ["admin"], ["not admin", True]),
        ("id", [str(2**53)], [2**53, 2**53 + 1]),  # which are the same double
    ],
)
def test_a_claim_matches_by_its_type(mesh, claim, matching, others):
    for values, expected in ((matching, ACCEPTED), (others, FORBIDDEN)):
        for value in values:
            token = mesh.issuer.token(VALID | {claim: value})
            assert statuses(mesh, token, f"/{claim}") == expected, value


@pytest.mark.parametrize("claims", [{"sub": 1}, {"iat": "1"}, {"aud": [1, AUDIENCE]}], ids=str)
def test_only_envoy_refuses_a_wrong_type_that_decides_nothing(mesh, claims):
    assert statuses(mesh, mesh.issuer.token(VALID | claims)) == [401, 403, 200]


def test_a_provider_without_audiences_refuses_every_token_that_has_one(mesh):
    claims = {"iss": "plain", "exp": 2**33}
    assert statuses(mesh, mesh.issuer.token(claims), "/plain") == ACCEPTED
    for audience in ("another-app", ["another-app"], "", []):
        token = mesh.issuer.token(claims | {"aud": audience})
        assert statuses(mesh, token, "/plain") == INVALID, audience
        for place in PLACES[1:]:  # nor does the application get its claims where none are required
            response = get(mesh.port, "/open", headers(place, token))
            assert response.status == 403 or "x-claims" not in response.json()["headers"]


def test_a_token_may_be_valid_for_two_providers(mesh):
    for path in ("/staff", "/twin"):
        for place in PLACES:
            response = get(mesh.port, path, headers(place, mesh.issuer.token(VALID)))
            assert "authorization" not in response.json()["headers"]


def test_the_built_in_sidecar_fetches_a_new_key_and_callers_cannot_flood_the_issuer(mesh):
    def status(issuer):
        return get(mesh.port, "/rotating", headers("built-in", issuer.token(**VALID))).status

    new, began = Issuer(key_id="new"), time.monotonic()
    mesh.server.key_sets["/keys/rotating"] = new.jwks
    mesh.server.fetches.clear()
    url, body = f"http://127.0.0.1:{mesh.port}/rotating", b"x" * 300_000
    with httpx.Client(trust_env=False, timeout=20) as client:
        first = client.put(url, content=body, headers=headers("built-in", new.token(**VALID)))
    assert (first.status_code, len(first.content)) == (200, len(body))
    assert {status(Issuer(key_id=str(at))) for at in range(30)} == {403}
    assert mesh.server.fetches.count("/keys/rotating") <= 1 + (time.monotonic() - began) / 5
