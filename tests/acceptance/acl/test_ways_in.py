"""On every way in, the application gets what was authorized, and all data planes agree on it."""

import http.client
import json
import re
import ssl
from collections import Counter
from contextlib import ExitStack
from random import Random
from types import SimpleNamespace
from urllib.parse import urlencode

import pytest
from support.envoy import Envoy, xds_agent
from support.jwt_issuer import Issuer
from support.mesh import odd_requests as odd
from support.mesh.raw_http import Sent, ask, report
from support.polling import wait_for
from support.processes import free_port
from support.sidecars import ALWAYS_PASSING, Sidecar, application
from support.soak import ALL_CASES, SOAK, sample

from lictor.connect.intentions.permissions import JOINED_HEADERS

pytestmark = [pytest.mark.acceptance, pytest.mark.needs_envoy]

ROUNDS = 40 if SOAK else 1
"""Each has new policies for all of ``GENERATED``, or new rewrites."""
GENERATED = ("a", "b", "c", "d", "e", "f")
PLANES = (("builtin", False), ("envoy", False), ("envoy", True))
"""With whether the client speaks HTTP/2."""
ISSUER = Issuer()
VALID, FORGED = ISSUER.token(sub="a"), Issuer().token(sub="root")
STAFF = {"Providers": [{"Name": "staff"}]}
XFCC = "x-forwarded-client-cert"
FORGERIES = tuple((name, "forged") for name in (XFCC, XFCC.replace("-", "_"), "X-User", "x_user"))
ANYTHING = {"Action": "allow", "HTTP": {"Methods": ["GET", "POST", "DELETE"]}}


def when(action, name, **condition):
    return {"Action": action, "HTTP": {"Header": [{"Name": name, **condition}]}}


SOURCES = {
    "deny": [when("deny", "X-Role", Exact="admin"), ANYTHING],
    "regex": [when("deny", "X-Role", Regex="^.*dmin$"), ANYTHING],
    "unless": [when("allow", "X-Role", Exact="admin", Invert=True)],
    "allow": [when("allow", "X-Role", Prefix="user")],
    "only": [when("deny", "X-Role", Exact="a,b", Invert=True), ANYTHING],
    "present": [when("allow", "X-Role", Present=True)],
    "joined": [*(when("deny", name, Exact="bad") for name in sorted(JOINED_HEADERS)), ANYTHING],
    "text": [when("deny", "X-Role", Exact="zoë"), ANYTHING],
    "host": [when("deny", ":authority", Exact="admin.test"), ANYTHING],
    "target": [when("deny", ":path", Prefix="/admin"), ANYTHING],
    "spelled": [
        *({"Action": "deny", "HTTP": {"PathPrefix": p}} for p in ("/zoë", "/a%3ab")),
        ANYTHING,
    ],
    "reader": [
        {"Action": "deny", "HTTP": {"Methods": ["DELETE"]}},
        when("allow", "Host", Present=True),
    ],
    "token": [ANYTHING | {"JWT": STAFF}],
    "payload": [when("allow", "X-User", Present=True)],
}


class Ways:
    """``db`` behind a built-in sidecar and an Envoy, which also call it, and behind gateways."""

    def __init__(self, stack, directory):
        self.agent = agent = xds_agent(directory, '-hcl=default_intention_policy = "deny"')
        stack.callback(agent.kill)
        app = stack.enter_context(application(report)).port
        self.write("mesh", "mesh", AllowEnablingPermissiveMutualTLS=True)
        self.write("service-defaults", "db", Protocol="http", MutualTLSMode="permissive")
        locations = [{"Header": {"Name": "Authorization", "ValuePrefix": "Bearer "}}]
        locations += [{"Header": {"Name": "X-Token"}}, {"QueryParam": {"Name": "access_token"}}]
        locations += [{"Cookie": {"Name": "token"}}]
        forwarding = {"HeaderName": "X-User"}
        agent.put("/v1/config", ISSUER.entry(Forwarding=forwarding, Locations=locations))
        self.ports = {name: self._register(name, app) for name in ("builtin", "envoy")}
        self.gateways = {"api": free_port()} | ({"ingress": free_port()} if ALL_CASES else {})
        listener = {"Port": self.gateways["api"], "Protocol": "http"}
        other = listener | {"Name": "other", "Hostname": "*.other"}
        self.write("api-gateway", "api", Listeners=[listener | {"Name": "http"}, other])
        if ALL_CASES:
            services = [{"Name": "db", "Hosts": ["db.test"]}]
            listener |= {"Port": self.gateways["ingress"], "Services": services}
            self.write("ingress-gateway", "ingress", Listeners=[listener])
        proxies = [Envoy(agent, ["-sidecar-for=envoy"], directory)]
        for kind in self.gateways:
            flags = [f"-gateway={kind}", "-register", f"-service={kind}"]
            proxies.append(Envoy(agent, [*flags, f"-address=127.0.0.1:{free_port()}"], directory))
        for each in proxies:
            stack.callback(each.launch().kill)
        proxies.append(Sidecar(agent, ["-sidecar-for=builtin", "-workers=1"], directory).launch())
        stack.callback(proxies[-1].stop)
        self.contexts = {
            name: self._context(name, directory) for name in (*SOURCES, *GENERATED, "marker")
        }
        self._version = 0
        for each in proxies:
            each.start()
        self.intend({})

    def write(self, kind, name, **fields):
        self.agent.put("/v1/config", {"Kind": kind, "Name": name, **fields})

    def _register(self, instance, app):
        ports = SimpleNamespace(public=free_port(), exposed=free_port(), upstream=free_port())
        exposed = {"Path": "/metrics", "LocalPathPort": app, "ListenerPort": ports.exposed}
        proxy = {
            "Upstreams": [{"DestinationName": "db", "LocalBindPort": ports.upstream}],
            "Config": {"bind_address": "127.0.0.1"},
            "Expose": {"Paths": [exposed]},
        }
        sidecar = {"Port": ports.public, "Checks": ALWAYS_PASSING, "Proxy": proxy}
        service = {"Name": "db", "ID": instance, "Port": app, "Address": "127.0.0.1"}
        self.agent.put(
            "/v1/agent/service/register", service | {"Connect": {"SidecarService": sidecar}}
        )
        return ports

    def _context(self, name, directory):
        leaf = self.agent.get(f"/v1/agent/connect/ca/leaf/{name}")
        (directory / f"{name}.pem").write_text(leaf["CertPEM"] + leaf["PrivateKeyPEM"])
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.load_cert_chain(directory / f"{name}.pem")
        return context

    def wait(self, port, sent, arrived=lambda seen: True, context=None):
        def holds():
            try:
                seen = ask(port, sent, context=context)[1]
            except OSError, http.client.HTTPException:
                return False
            return seen is not None and arrived(seen)

        wait_for(f"{sent.target} at port {port}", holds, seconds=30)

    def intend(self, generated):
        """Write the intentions, and wait until both sidecars have all of them."""
        self._version += 1
        path = f"/{self._version}"
        marker = {"Action": "allow", "HTTP": {"PathExact": path}}
        name = f"x-version-{self._version}"
        permissions = SOURCES | generated | {"marker": [marker, when("deny", name, Exact="x")]}
        sources = [{"Name": name, "Permissions": each} for name, each in permissions.items()]
        sources += [{"Name": name, "Action": "allow"} for name in ("db", *self.gateways)]
        self.write("service-intentions", "db", Sources=sources)
        # refused until Envoy's last step has dropped the checks of the previous version
        previous = ((f"x-version-{self._version - 1}", "x"),) * 2
        for ports in self.ports.values():
            self.wait(ports.public, Sent(path, previous), context=self.contexts["marker"])
            self.wait(ports.exposed, Sent("/metrics"))

    def route(self, rewrites):
        """Rewrite by ``(prefix, replacement)``, chosen by the header ``x-route``."""
        self._version += 1
        chosen = {**dict(enumerate(rewrites)), "marker": ("/m", f"/{self._version}")}
        routes, rules = [], []
        for key, (prefix, rewrite) in chosen.items():
            http = {"PathPrefix": prefix, "Header": [{"Name": "x-route", "Exact": str(key)}]}
            routes.append({"Match": {"HTTP": http}, "Destination": {"PrefixRewrite": rewrite}})
            header = {"Match": "exact", "Name": "x-route", "Value": str(key)}
            match = {"Path": {"Match": "prefix", "Value": prefix}, "Headers": [header]}
            filters = {"URLRewrite": {"Path": "/" + rewrite.removeprefix("/")}}
            rules.append({"Matches": [match], "Filters": filters, "Services": [{"Name": "db"}]})
        shop = [{"Path": {"Match": "prefix", "Value": each}} for each in ("/shop/", "/shop/staff/")]
        rules.append({"Matches": shop, "Services": [{"Name": "db"}]})
        private = [{"Path": {"Match": "prefix", "Value": "/"}}]
        rule = {"Matches": private, "Filters": {"JWT": STAFF}, "Services": [{"Name": "db"}]}
        self.write(
            "http-route", "staff", Parents=[{"Name": "api"}], Hostnames=["staff.test"], Rules=[rule]
        )
        everything = {"Hostnames": ["all.other"], "Rules": [{"Services": [{"Name": "db"}]}]}
        self.write(
            "http-route", "all", Parents=[{"Name": "api", "SectionName": "other"}], **everything
        )
        self.write("service-router", "db", Routes=routes)
        self.write(
            "http-route", "db", Parents=[{"Name": "api", "SectionName": "http"}], Rules=rules
        )
        marker = Sent("/m", (("x-route", "marker"),))
        for port in (*(each.upstream for each in self.ports.values()), *self.gateways.values()):
            self.wait(port, marker, lambda seen: seen.target == f"/{self._version}")

    def call(self, source, sent):
        """The status and the application's view on each of ``PLANES`` that can carry ``sent``."""
        hop_by_hop = "Connection" in dict(sent.headers)
        return [
            ask(self.ports[plane].public, sent, context=self.contexts[source], http2=http2)
            for plane, http2 in PLANES
            if not (http2 and hop_by_hop)
        ]

    def explain(self, source, sent):
        """The verdict; ``None`` for a request that is not UTF-8, which cannot be asked about."""
        query = [("source", source), ("destination", "db")]
        query += [("path", sent.target), ("method", sent.method)]
        query += [("header", ":".join(each)) for each in (("Host", sent.host), *sent.headers)]
        text = urlencode(query, errors="surrogateescape")
        answer = self.agent.request("GET", f"/v1/lictor/intentions/explain?{text}")
        if answer.status == 400 and "UTF-8" in answer.text:
            return None
        return answer.json()["Allowed"]

    def rewritten(self, number, target):
        """What the application gets through the sidecars, and through the gateways."""
        sent = Sent(target, (("x-route", str(number)),))
        sidecars = [ask(self.ports[plane].upstream, sent, http2=http2) for plane, http2 in PLANES]
        gateways = [ask(port, sent) for port in self.gateways.values()]
        return [
            [seen.target if seen else status for status, seen in each]
            for each in (sidecars, gateways)
        ]


@pytest.fixture(scope="module")
def ways(tmp_path_factory):
    with ExitStack() as stack:
        yield Ways(stack, tmp_path_factory.mktemp("ways"))


def roles(*values):
    return Sent(headers=tuple(("X-Role", each) for each in values))


def tokens(name, *values):
    return Sent(headers=tuple((name, each) for each in values))


@pytest.mark.parametrize(
    ("source", "sent", "status"),
    [
        ("deny", roles("user"), 200),
        ("deny", roles("user, guest"), 200),
        ("deny", roles("admin"), 403),
        ("deny", roles(" admin\t"), None),
        ("deny", roles("admin", "admin"), 400),
        ("deny", roles("user", "admin"), 400),
        ("deny", roles("user, admin"), 403),
        ("deny", roles("admin,"), 403),
        ("deny", roles("," * 256), 400),
        ("regex", roles("admin,user"), 403),
        ("regex", roles("\udcffadmin"), 400),
        ("unless", roles(), 200),
        ("unless", roles("user,admin"), 403),
        ("unless", roles("admin", "user"), 400),
        ("allow", roles("user-1"), 200),
        ("allow", roles("user-1", "admin"), 400),
        ("allow", roles("admin,user-1"), 403),
        ("only", roles("a,b"), 200),
        ("only", roles("a"), 403),
        ("present", roles("a", "b"), 200),
        ("text", roles("zoë"), 403),
        ("text", roles("zoe"), 200),
        ("host", Sent(), 200),
        *(("host", Sent(host=each), 400) for each in ("x@admin.test", "a,admin.test")),
        *(("host", Sent(host=each), 403) for each in ("admin.test", "Admin.Test.:80")),
        ("target", Sent("/x/../%61dmin"), 403),
        ("target", Sent("/x/..%2Fadmin"), 400),
        *(("spelled", Sent(each), 403) for each in ("/zo%c3%ab", "/a:b", "/a%3Ab")),
        ("payload", tokens("X-User", "mine"), 403),
        ("payload", tokens("X-Token", VALID), 200),
        ("token", Sent(f"/?access_token={VALID}"), 200),
        ("token", Sent(f"/?access_token={VALID}&access_token={FORGED}"), 403),
        ("token", Sent(f"/?access_token={VALID}&access%5Ftoken={FORGED}"), 403),
        ("token", tokens("X-Token", VALID)._replace(target="/?access_token&access_token"), 403),
        ("token", tokens("Authorization", f"Bearer {VALID}"), 200),
        ("token", tokens("Authorization", f"Bearer {VALID}", f"Bearer {FORGED}"), 403),
        ("token", tokens("Authorization", "Basic eA==", f"Bearer {VALID}"), 403),
        ("token", tokens("Authorization", f"bEARER {VALID}"), 200),
        ("token", tokens("Authorization", f"bearer {FORGED} Bearer {VALID}"), 403),
        ("token", tokens("Authorization", f"Bearer ={VALID}"), 403),
        ("token", Sent(f"/?access_token={VALID}", (("X-Token", VALID),)), 200),
        ("token", Sent(f"/?access_token={VALID}", (("X-Token", FORGED),)), 403),
        ("token", Sent(f"/?access_token={FORGED}", (("X-Token", VALID),)), 403),
        ("token", Sent(headers=(("X-Token", VALID), ("Authorization", "Basic eA=="))), 200),
        ("token", tokens("X-Token", VALID, FORGED), 403),
        ("token", tokens("X-Token", f"{VALID},{FORGED}"), 403),
        ("token", Sent(headers=(("X-Token", VALID), ("X_Token", FORGED))), 403),
        ("token", tokens("Cookie", f"a=b; token={VALID}"), 200),
        ("token", tokens("Cookie", f"token={VALID}; token={FORGED}"), 403),
        ("token", tokens("Cookie", f"token={VALID}", f"token={FORGED}"), 403),
    ],
)
def test_every_plane_gives_the_right_verdict(ways, source, sent, status):
    found = {each for each, _ in ways.call(source, sent)}
    assert found == {status} if status else found <= {400, 403}
    assert bool(ways.explain(source, sent)) == (status == 200)


def test_headers_that_envoy_joins_are_joined_on_every_plane(ways):
    found = {}
    for name in sample(sorted(JOINED_HEADERS), 5):
        denied = [status for status, _ in ways.call("joined", tokens(name, "good", "bad"))]
        allowed = [
            seen and [value for key, value in seen.headers if key == name]
            for _, seen in ways.call("joined", tokens(name, "a", "b"))
        ]
        if (denied, allowed) != ([403] * 3, [["a,b"]] * 3):
            found[name] = (denied, allowed)
    assert not found


@pytest.mark.parametrize("method", ["delete", "Delete", "get"])
def test_a_method_in_lower_case_is_refused(ways, method):
    assert {status for status, _ in ways.call("reader", Sent(method=method))} == {400}


def test_a_permission_on_another_pseudo_header_is_refused(ways):
    sources = [{"Name": "a", "Permissions": [when("deny", ":scheme", Exact="http")]}]
    entry = {"Kind": "service-intentions", "Name": "db", "Sources": sources}
    refused = ways.agent.request("PUT", "/v1/config", json.dumps(entry).encode())
    assert refused.status != 200
    assert ":authority" in refused.text


@pytest.mark.parametrize(("plane", "http2"), PLANES)
@pytest.mark.parametrize("way", ["mesh", "permissive", "exposed"])
def test_no_forged_identity_arrives_as_a_header_or_a_trailer(ways, way, plane, http2):
    trailers = (*FORGERIES, ("Authorization", "forged"), ("X-Token", "forged"), ("x-sum", "1"))
    ports, context = ways.ports[plane], None
    if way == "mesh":
        trailers += (("X-Role", "forged"), ("x_role", "forged"))
        context = ways.contexts["deny"]
    sent = Sent("/metrics", FORGERIES, "POST", trailers)
    port = ports.exposed if way == "exposed" else ports.public
    _, seen = ask(port, sent, context=context, http2=http2)
    assert [name for name, value in seen.headers if "forged" in value] == []
    assert seen.trailers == [("x-sum", "1")]


@pytest.mark.parametrize(("plane", "http2"), PLANES)
def test_an_exposed_path_has_one_spelling(ways, plane, http2):
    for target in ("/admin/../metrics", "//metrics", "/%6detrics", "/metrics;x", "/metrics/.."):
        assert ask(ways.ports[plane].exposed, Sent(target), http2=http2)[0] == 404


def test_a_rewrite_creates_no_dot_segment(ways):
    ways.route([("/static", "/public/"), ("/static/", "/public"), ("/s", "/public/."), ("/v", "x")])
    for number, target, expected in (
        *((0, f"/static{dots}/private", 400) for dots in ("..", ".", "%2e%2E", ".%2e", "%252e.")),
        *((0, f"/static..{end}", 400) for end in ("", "?x", "\\x", "%2fx", "%5Cx", ";/x", "%3b/x")),
        *((0, f"/static/{rest}", 400) for rest in ("..%2fx", "a\\..\\..\\x", "..;/x", "%/../../x")),
        (0, "/%73tatic../private", 400),
        (0, "/static.well/a..b?x=/../", "/public/.well/a..b?x=/../"),
        (0, "/static...", "/public/..."),
        (1, "/static/a%2f..%2f..%2fx", 400),
        (1, "/static/a/../.b", "/public.b"),
        (2, "/s./private", 400),
        (3, "/v/a", "/x/a"),
    ):
        sidecars, gateways = ways.rewritten(number, target)
        assert {*sidecars, *gateways} == {expected}, target


def test_a_rewrite_is_checked_after_an_extension_has_changed_the_route(ways):
    ways.route([("/static", "/public/")])
    script = 'function envoy_on_request(h) h:headers():replace("x-route", "0") end'
    arguments = {"ProxyType": "connect-proxy", "Listener": "outbound", "Script": script}
    defaults = {"Protocol": "http", "MutualTLSMode": "permissive"}
    extensions = [{"Name": "builtin/lua", "Arguments": arguments}]
    ways.write("service-defaults", "db", EnvoyExtensions=extensions, **defaults)
    port = ways.ports["envoy"].upstream
    try:
        ways.wait(port, Sent("/static.a"), lambda seen: seen.target == "/public/.a")
        assert ask(port, Sent("/static../private"))[0] == 400
        assert ask(port, Sent("/static/../private"))[1].target == "/static/../private"
    finally:
        ways.write("service-defaults", "db", **defaults)
        ways.wait(port, Sent("/static.a"), lambda seen: seen.target == "/static.a")


@pytest.mark.parametrize("http2", [False, True])
def test_a_gateway_forwards_the_path_that_it_routed(ways, http2):
    ways.route([])
    for target, expected in {
        "/admin/../shop/1?a=/../": "/shop/1?a=/../",
        "/admin/%2e%2e/%73hop//1": "/shop/1",
        "/shop/../admin": 404,
        "/shop/group%2fname;v=1/100%25": "/shop/group%2fname;v=1/100%25",
        "/shop//staff/%2B": "/shop/staff/+",
        **{same: same for same in ("/shop/a//b%2B%40", "/shop/;jsessionid=1")},
        **dict.fromkeys(("/shop/..\\admin", "/shop/..%2Fadmin", "/shop/..;/admin"), 400),
        **dict.fromkeys(("/shop/%252e%252e/admin", "/shop/%/../../admin"), 400),
        **dict.fromkeys(("/shop/staff%2F1", "/shop/staff;x/1", "/shop/\\staff/1"), 400),
    }.items():
        status, seen = ask(ways.gateways["api"], Sent(target), http2=http2)
        assert (seen.target if seen else status) == expected, target


def test_a_gateway_leaves_the_paths_of_a_host_that_it_does_not_route_by_path(ways):
    ways.route([])
    for target in ("/a//b", "/a%3Ab%2B|", "/u/https%3A%2F%2Fa.b%2F..%2Fc", "/50%", "/;a=1"):
        assert ask(ways.gateways["api"], Sent(target, host="all.other"))[1].target == target


def test_a_gateway_drops_forwarded_trailers(ways):
    ways.route([])
    trailers = (("x-forwarded-for", "192.0.2.1"), ("x-sum", "1"))
    _, seen = ask(ways.gateways["api"], Sent("/shop/", method="POST", trailers=trailers))
    assert [name for name, _ in seen.trailers] == ["x-sum"]


def test_an_offer_to_upgrade_to_tls_is_ignored(ways):
    ways.route([])
    sent = Sent("/shop/", (("Connection", "Upgrade"), ("Upgrade", "TLS/1.2")))
    ports = (ways.gateways["api"], *(each.upstream for each in ways.ports.values()))
    assert {ask(port, sent)[0] for port in ports} == {200}


@pytest.mark.parametrize("host", ["staff.test.", "staff.test.:80", "u@staff.test", "staff%2etest"])
def test_no_spelling_of_a_host_skips_its_routes(ways, host):
    ways.route([])
    assert ask(ways.gateways["api"], Sent("/shop/", host=host))[0] in {400, 401}


def test_a_gateway_refuses_several_tokens(ways):
    ways.route([])
    for query, status in ((VALID, 200), (f"{VALID}&access_token={FORGED}", 403)):
        sent = Sent(f"/?access_token={query}", host="staff.test")
        assert ask(ways.gateways["api"], sent)[0] == status


def view(seen, sent):
    """What the caller decided of ``seen``. A list is the same in one line or in several."""
    names = {name.lower() for name, _ in sent.headers} - {"connection"} | {"host"}
    values = {name: ",".join(v for k, v in seen.headers if k == name and v) for name in names}
    return seen.method, seen.target, values


def test_generated_requests_get_one_verdict_and_arrive_the_same(ways):
    rng, counts = Random(1), Counter()
    for _ in range(ROUNDS):
        policies = {source: odd.some_permissions(rng) for source in GENERATED}
        ways.intend(policies)
        for source in GENERATED * (20 if SOAK else 12):
            sent = odd.a_request(rng)
            answers, about = ways.call(source, sent), (policies[source], sent)
            (status, *others) = {status for status, _ in answers}
            assert not others, (about, answers)
            explained = ways.explain(source, sent)
            assert explained in {None, status == 200}, (about, status)
            counts["explained"] += explained is not None
            if status == 200:
                first, *views = (view(seen, sent) for _, seen in answers)
                assert all(each == first for each in views), (about, answers)
            counts[status] += 1
    print(dict(counts))
    assert counts.keys() == {200, 400, 403, "explained"}


def test_generated_rewrites_stay_inside_their_target(ways):
    rng, counts = Random(2), Counter()
    for _ in range(ROUNDS):
        rewrites = [(rng.choice(odd.PREFIXES), rng.choice(odd.REWRITES)) for _ in range(5)]
        ways.route(rewrites)
        for number, (prefix, rewrite) in [*enumerate(rewrites)] * 12:
            target = odd.a_request_below(rng, prefix)
            sidecars, gateways = ways.rewritten(number, target)
            about = (prefix, rewrite, target, sidecars, gateways)
            assert len(set(sidecars)) == 1, about
            for got in (sidecars[0], *gateways):
                if isinstance(got, str) and got.startswith("/public"):
                    if rewrite.endswith("/."):  # the entry's own, unless the request adds a dot
                        got = re.sub(r"^/public/\.(?!\.|%2[eE]|%252[eE])", "/public/x", got)
                    assert not odd.has_dot_segment(got), about
                    counts["rewritten"] += 1
                else:
                    counts["refused" if got == 400 else "not matched"] += 1
    print(dict(counts))
    assert len(counts) == 3
