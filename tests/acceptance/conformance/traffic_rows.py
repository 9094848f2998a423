"""Conformance rows for traffic: routes, retries, load balancing and the callee's settings."""

import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.polling import wait_for, wait_for_more
from support.processes import free_port
from support.sidecars import dial, read_all

from .mesh import ASGI, BUILT_IN, SUBSETS


def match(destination, **http):
    return {"Match": {"HTTP": http}, "Destination": destination}


def timed(ask, *arguments):
    began = time.monotonic()
    return ask(*arguments), time.monotonic() - began


def permit(mesh, *permissions):
    mesh.write("service-intentions", Sources=[{"Name": "web", "Permissions": list(permissions)}])


# -- what passes unchanged -------------------------------------------------------------------------


def test_the_target_arrives_as_it_was_written(mesh):
    # a gateway refuses %2f and ; where routes still differ, as in the first segment here
    for target in ("/things/urn%3Aacme%3A17", "/things/a%2fb;c?x=%41&y=+", "/a//b"):
        assert mesh.ask(target).seen.target == target


def test_the_application_is_not_told_that_its_caller_used_https(mesh):
    for subset in SUBSETS:
        mesh.route(ServiceSubset=subset)
        assert mesh.ask().seen.headers.get("x-forwarded-proto", ["http"]) == ["http"]


def test_no_header_overrides_what_permissions_match_on(mesh):
    of_path = {"SCRIPT_NAME", "Script-Name", "X-Forwarded-Prefix", "x.original.url"}
    of_method = {"X-HTTP-Method-Override", "x_http_method"}

    def arriving():
        sent = dict.fromkeys(of_path | of_method, "/public")
        seen = mesh.ask("/public/admin", sent).seen.headers
        return {name for name in sent if name.lower() in seen}

    by_path, by_method = {"PathPrefix": "/"}, {"Methods": ["GET"]}
    passing = set() if mesh.is_edge else of_path  # the table's routes match on paths
    for http, kept in ((by_path, of_method), (by_method, passing), (by_path | by_method, set())):
        permit(mesh, {"Action": "allow", "HTTP": http})
        mesh.until("the others are dropped", lambda kept=kept: arriving() == kept)
    mesh.reset()
    mesh.until("they arrive again", lambda: arriving() == passing | of_method)
    if mesh.is_edge:
        mesh.route(match({}, Methods=["DELETE"]))
        assert arriving() == set()


def test_path_permissions_match_the_normalized_path(mesh):
    deny = {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}}
    permit(mesh, deny, {"Action": "allow", "HTTP": {"PathPrefix": "/"}})
    mesh.until("it is denied", lambda: mesh.ask("/admin").status == 403)
    for subset in ("v1", "v2"):
        mesh.route(ServiceSubset=subset)
        mesh.until("it is denied", lambda: mesh.ask("/x/../%61dmin").status == 403)
        if mesh.callee is ASGI:  # a native service refuses a path whose segments would move
            assert mesh.ask("/x/../y").status == 403
        else:
            assert mesh.ask("/x/../y").seen.target == "/y"
    mesh.reset()
    mesh.until("it is allowed", lambda: mesh.ask("/admin").status == 200)


def test_trace_headers_pass_through(mesh):
    sent = {
        "traceparent": "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
        "tracestate": "a=1,b=2",
        "baggage": "user=7",
    }
    headers = mesh.ask("/", sent).seen.headers
    assert {name: headers[name] for name in sent} == {k: [value] for k, value in sent.items()}


def test_trailers_pass_in_both_directions(mesh):
    with dial(mesh.port) as connected:
        connected.sendall(
            b"POST / HTTP/1.1\r\nHost: api\r\nConnection: close\r\nX-Test-Id: trailers\r\n"
            b"X-Test-Drip: 0\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\nx-sum: 2\r\n\r\n"
        )
        assert read_all(connected).endswith(b"0\r\nx-checksum: 5\r\n\r\n")
    (seen,) = mesh.requests.pop("trailers")
    assert (seen.body, seen.trailers) == ("hi", {"x-sum": "2"})


# -- routes and splits -----------------------------------------------------------------------------


def test_routes_match_on_every_attribute(mesh):
    v2 = {"ServiceSubset": "v2"}
    mesh.route(
        match(v2, PathExact="/exact"),
        match(v2, PathRegex="/n/[0-9]+"),
        match(v2, Header=[{"Name": "x-beta", "Prefix": "y"}]),
        match(v2, QueryParam=[{"Name": "beta", "Exact": "1"}]),
        match(v2, Methods=["POST"]),
        ServiceSubset="v1",
    )
    matching = [("/exact",), ("/n/7",), ("/", {"x-beta": "yes"}), ("/?beta=1",), ("/", {}, b"x")]
    others = [("/exact/",), ("/n/7x",), ("/", {"x-beta": "no"}), ("/?beta=2&beta=1",)]
    assert {mesh.ask(*each).seen.instance for each in matching} == {"v2"}
    assert {mesh.ask(*each).seen.instance for each in others} == {"v1"}


def test_a_prefix_is_rewritten_for_every_kind_of_match(mesh):
    mesh.route(
        match({"PrefixRewrite": "/"}, PathPrefix="/v1/"),
        match({"PrefixRewrite": "/new"}, PathExact="/old"),
        match({"PrefixRewrite": "/lower/"}, PathPrefix="/Mixed/", CaseInsensitive=True),
    )
    for sent, expected in {
        "/v1/users?x=1": "/users?x=1",
        "/v1/urn%3Aacme": "/urn%3Aacme",
        "/old?x=1": "/new?x=1",
        "/mIXED/Rest": "/lower/Rest",
        "/v2/users": "/v2/users",
    }.items():
        assert mesh.ask(sent).seen.target == expected


def test_routes_and_splits_change_headers(mesh):
    leg = {"Set": {"x-leg": "split"}}
    split = {"Weight": 100, "ServiceSubset": "v2", "RequestHeaders": leg, "ResponseHeaders": leg}
    mesh.write("service-splitter", Splits=[split])
    mesh.route(
        RequestHeaders={"Add": {"x-add": "b"}, "Set": {"x-set": "b"}, "Remove": ["x-remove"]},
        ResponseHeaders={"Add": {"x-add": "c"}, "Remove": ["x-secret"]},
    )
    sent = {"X-Add": "a", "X-Set": "a", "X-Remove": "a", "X-Test-Reply": "X-Secret: 1"}
    answer = mesh.ask("/", sent)
    got = [answer.seen.headers.get(f"x-{name}") for name in ("add", "set", "remove", "leg")]
    assert got == [["a", "b"], ["b"], None, ["split"]]
    assert [answer.headers[f"x-{name}"] for name in ("add", "secret", "leg")] == [
        "c",
        None,
        "split",
    ]


def test_header_values_have_variables(mesh):
    request = {
        "x-client": "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT% over %PROTOCOL%",
        "x-copy": "%REQ(X-None?X-Who):3%/%REQ(X-None)%/%REQ(:METHOD)% %REQ(:PATH)%",
        "x-year": "%START_TIME(%Y)%",
        "x-text": "100% of %C3%A9",
    }
    response = {"x-from": "%RESPONSE_CODE% %RESP(X-Said)% %UPSTREAM_REMOTE_ADDRESS%"}
    mesh.route(RequestHeaders={"Set": request}, ResponseHeaders={"Set": response})
    answer = mesh.ask("/a?b", {"X-Who": "%HOSTNAME%", "X-Test-Reply": "X-Said: yes"})
    client, copy, year, text = (answer.seen.headers[name][0] for name in request)
    assert (client, copy, text) == ("127.0.0.1 over HTTP/1.1", "%HO//GET /a?b", request["x-text"])
    assert re.fullmatch(r"2\d{3}", year)
    assert re.fullmatch(r"200 yes 127\.0\.0\.1:\d+", answer.headers["x-from"])


def test_a_splitter_divides_by_weight(mesh):
    splits = [{"Weight": 80, "ServiceSubset": "v1"}, {"Weight": 20, "ServiceSubset": "v2"}]
    mesh.write("service-splitter", Splits=splits)
    mesh.route()
    assert 5 <= mesh.instances(150)["v2"] <= 60


def test_splits_to_one_subset_have_their_own_headers(mesh):
    mark = {"Set": {"x-beta": "1"}}
    plain = {"Weight": 50, "ServiceSubset": "v1"}
    marked = plain | {"RequestHeaders": mark, "ResponseHeaders": mark}
    mesh.write("service-splitter", Splits=[plain, marked])
    mesh.route()
    answers = [mesh.ask("/") for _ in range(40)]
    marks = {("x-beta" in each.seen.headers, each.headers["x-beta"]) for each in answers}
    assert marks == {(False, None), (True, "1")}


def test_an_empty_subset_fails_over(mesh):
    subsets = {"none": {"Filter": "Service.Meta.version == v0"}}
    subsets |= SUBSETS
    failover = {"none": {"ServiceSubset": "v1"}}
    mesh.write("service-resolver", Subsets=subsets, DefaultSubset="none", Failover=failover)
    mesh.route()
    assert mesh.instances(8) == {"v1": 8}


# -- timeouts and retries --------------------------------------------------------------------------


def test_a_request_timeout_covers_the_whole_response(mesh):
    mesh.resolve(RequestTimeout="200ms")
    mesh.route(match({"RequestTimeout": "30s"}, PathPrefix="/report"))
    assert mesh.ask("/", {"X-Test-Sleep": "5"}).status == 504
    assert mesh.ask("/", {"X-Test-Drip": "1"}).status in {0, 504}
    assert mesh.ask("/report", {"X-Test-Sleep": "0.4"}).status == 200


def test_an_idle_timeout_ends_only_a_silent_request(mesh):
    mesh.route(IdleTimeout="3s")
    answer = mesh.ask("/", {"X-Test-Sleep": "8"})
    assert (answer.status, answer.body) == (504, b"stream timeout")
    assert mesh.ask("/", {"X-Test-Drip": "0.75"}).body == b"xxxxx"


@pytest.mark.parametrize(
    ("policy", "retried", "final"),
    [
        ({"RetryOnStatusCodes": [429]}, {"X-Test-Attempts": "429,429,200"}, "503"),
        ({"RetryOn": ["5xx"]}, {"X-Test-Attempts": "500,reset,200"}, "409"),
        ({"RetryOn": ["gateway-error"]}, {"X-Test-Attempts": "502,504,200"}, "500"),
        ({"RetryOn": ["retriable-4xx"]}, {"X-Test-Attempts": "409,409,200"}, "404"),
    ],
    ids=["codes", "5xx", "gateway-error", "retriable-4xx"],
)
def test_a_request_is_retried_with_its_body(mesh, policy, retried, final):
    mesh.route(NumRetries=2, RetryBudget={"MinPerSecond": 1000}, **policy)
    answer = mesh.ask("/", retried, b"order")
    assert (answer.status, [each.body for each in answer.attempts]) == (200, ["order"] * 3)
    answer = mesh.ask("/", {"X-Test-Attempts": f"{final},200"})
    assert (answer.status, len(answer.attempts)) == (int(final), 1)
    always = retried["X-Test-Attempts"][:3]
    answer = mesh.ask("/", {"X-Test-Attempts": always})
    assert (answer.status, len(answer.attempts)) == (int(always), 3)


def test_retries_have_a_budget(mesh):
    # after so many 5xx, a terminating gateway would eject an instance that the next row needs
    retry = {"NumRetries": 3, "RetryOnStatusCodes": [429]}
    mesh.route(
        *(match(retry, PathExact=path) for path in ("/1", "/25", "/quiet")),
        match(retry | {"RetryBudget": {"Disabled": True}}, PathExact="/all"),
        match(retry | {"RetryBudget": {"Percent": 0, "MinPerSecond": 0}}, PathExact="/none"),
    )

    def attempts(path, count, at_once):
        with ThreadPoolExecutor(at_once) as pool:
            answers = list(pool.map(mesh.ask, [path] * count, [{"X-Test-Attempts": "429"}] * count))
        assert {(each.status, each.headers["proxy-authorization"]) for each in answers} == {
            (429, None)
        }
        return sum(len(each.attempts) for each in answers)

    for at_once in (1, 25):
        made, seconds = timed(attempts, f"/{at_once}", 50, at_once)
        assert 55 <= made <= 50 + 10 + 10 + seconds + 1  # a fifth, the reserve, and its refill
    assert attempts("/quiet", 1, 1) == 4
    assert attempts("/all", 8, 8) == 32
    assert attempts("/none", 3, 1) == 3


# -- load balancing --------------------------------------------------------------------------------


@pytest.mark.parametrize("protocol", ["http", "tcp"])
def test_instances_get_their_registered_weights(mesh, protocol):
    port = mesh.port if protocol == "http" else mesh.tcp_port
    assert 10 <= mesh.instances(60, port=port)["v1"] <= 20


def hash_by(mesh, policy, *policies):
    mesh.resolve(LoadBalancer={"Policy": policy, "HashPolicies": list(policies)})


def assert_sticky(instances_of):
    """Each key stays with one instance, and the keys reach both."""
    reached = set()
    for key in range(2, 100):
        (instance,) = instances_of(key)
        reached.add(instance)
        if len(reached) == 2 and key > 5:
            return
    pytest.fail(f"every key went to {reached}")


@pytest.mark.parametrize("policy", ["ring_hash", "maglev"])
def test_a_hash_keeps_a_key_on_one_instance(mesh, policy):
    header = {"Field": "header", "FieldValue": "x-user", "Terminal": True}
    hash_by(mesh, policy, header, {"Field": "query_parameter", "FieldValue": "cart"})
    assert_sticky(lambda key: mesh.instances(4, f"/?cart={key}"))
    # the header is terminal, so the parameter does not count
    assert_sticky(
        lambda key: {mesh.ask(f"/?cart={n}", {"x-user": str(key)}).seen.instance for n in range(4)}
    )


def test_a_hash_of_the_source_address(mesh):
    hash_by(mesh, "ring_hash", {"SourceIP": True})
    assert_sticky(lambda key: mesh.instances(4, source=f"127.0.0.{key}"))
    over_tcp = {"port": mesh.tcp_port}
    mesh.until("TCP too", lambda: len(mesh.instances(4, **over_tcp)) == 1)
    assert_sticky(lambda key: mesh.instances(4, source=f"127.0.0.{key}", **over_tcp))


def test_one_source_address_stays_on_one_instance(mesh):
    hash_by(mesh, "maglev", {"SourceIP": True})
    mesh.until("it stays", lambda: len(mesh.instances(4)) == 1)
    if mesh.has_tcp_port:
        mesh.until("TCP too", lambda: len(mesh.instances(4, port=mesh.tcp_port)) == 1)


def test_a_generated_cookie_keeps_a_client_on_its_instance(mesh):
    config = {"TTL": "1h", "Path": "/shop"}
    hash_by(mesh, "maglev", {"Field": "cookie", "FieldValue": "lb", "CookieConfig": config})

    def session(_):
        first = mesh.ask()
        (header,) = first.headers.get_all("set-cookie")
        cookie, *attributes = header.split("; ")
        assert {"Max-Age=3600", "Path=/shop"} <= set(attributes)
        later = [mesh.ask("/", {"Cookie": f"a=1; {cookie}"}) for _ in range(3)]
        assert not any(each.headers["set-cookie"] for each in later)
        return {each.seen.instance for each in (first, *later)}

    assert_sticky(session)


def test_the_nearest_locality_is_preferred_while_it_is_healthy(mesh):
    mesh.resolve(PrioritizeByLocality={"Mode": "failover"})
    assert mesh.instances(12) == {"v1": 12}
    if mesh.has_tcp_port:
        mesh.until("TCP too", lambda: mesh.instances(1, port=mesh.tcp_port) == {"v1": 1})
    maintenance = f"/v1/agent/service/maintenance/{mesh.endpoint_of('v1')}?enable="
    with mesh.load():
        mesh.agent.put(maintenance + "true")
        try:
            mesh.until("the other zone answers", lambda: mesh.instances(1) == {"v2": 1})
        finally:
            mesh.agent.put(maintenance + "false")
        mesh.until("the own zone answers", lambda: mesh.instances(1) == {"v1": 1})


# -- mirrors and faults ----------------------------------------------------------------------------


def test_a_mirror_gets_a_copy_whose_response_is_discarded(mesh):
    mesh.route(
        match(
            {"ServiceSubset": "v1", "Mirror": {"ServiceSubset": "v2", "Percent": 0}}, PathExact="/"
        ),
        ServiceSubset="v1",
        Mirror={"ServiceSubset": "v2"},
    )
    unmirrored, answer = mesh.ask(), mesh.ask("/order", {}, b"one loaf")
    assert answer.seen.instance == "v1"
    copy = wait_for("the copy", lambda: [one for one in answer.attempts if one.instance == "v2"])[0]
    assert (copy.target, copy.body, copy.headers["host"]) == ("/order", "one loaf", ["api-shadow"])
    assert len(unmirrored.attempts) == 1


def test_faults_are_injected(mesh):
    mesh.route(
        match({"Fault": {"Abort": {"Status": 418}}}, PathExact="/abort"),
        match({"Fault": {"Abort": {"Status": 503, "Percent": 50}}}, PathExact="/half"),
        match({"Fault": {"Delay": {"Duration": "300ms"}}}, PathExact="/delay"),
    )
    answer = mesh.ask("/abort")
    assert (answer.status, answer.body, answer.attempts) == (418, b"fault filter abort", [])
    assert {mesh.ask("/half").status for _ in range(30)} == {200, 503}
    answer, seconds = timed(mesh.ask, "/delay")
    assert (answer.status, seconds >= 0.29) == (200, True)


# -- the callee's settings -------------------------------------------------------------------------


def test_a_rate_limit_holds_for_the_whole_instance(mesh):
    mesh.route(ServiceSubset="v1")
    route = {"PathPrefix": "/limited", "RequestsPerSecond": 1, "RequestsMaxBurst": 5}
    limits = {"InstanceLevel": {"RequestsPerSecond": 10_000, "Routes": [route]}}
    mesh.write("service-defaults", Protocol="http", RateLimits=limits)
    mesh.settled(drained=False)  # the wait below reaches only one worker of v1
    wait_for("the limit applies", lambda: mesh.ask("/limited").status == 429)
    # over TCP each request has a connection of its own, and so meets any worker
    answers, seconds = timed(lambda: [mesh.ask("/limited", port=mesh.tcp_port) for _ in range(60)])
    passed = [each.seen.instance for each in answers if each.status != 429]
    assert passed.count("v1") <= seconds + 2
    assert 5 <= passed.count("v2") <= seconds + 7
    assert mesh.ask("/other").status == 200


def test_the_header_limit_can_be_raised_and_lowered(mesh):
    large = {"x-a": "a" * 40_000, "x-b": "b" * 40_000}
    direct = {"port": mesh.tcp_port}
    assert mesh.ask("/", large, **direct).status in {0, 431}
    mesh.write("service-defaults", Protocol="http", MaxRequestHeadersKB=96)
    mesh.until("it passes", lambda: mesh.ask("/", large, **direct).status == 200)
    mesh.write("service-defaults", Protocol="http", MaxRequestHeadersKB=4)
    mesh.until("it is refused", lambda: mesh.ask("/", {"x-a": "a" * 5000}, **direct).status == 431)


def test_the_mesh_entry_normalizes_requests(mesh):
    def normalize(**settings):
        mesh.write("mesh", "mesh", HTTP={"Incoming": {"RequestNormalization": settings}})

    normalize(
        MergeSlashes=True,
        PathWithEscapedSlashesAction="UNESCAPE_AND_FORWARD",
        HeadersWithUnderscoresAction="DROP_HEADER",
    )
    mesh.until("slashes are merged", lambda: mesh.ask("/a//b%2Fc").seen.target == "/a/b/c")
    mesh.until("it is dropped", lambda: "x_a" not in mesh.ask("/", {"x_a": "1"}).seen.headers)
    normalize(
        PathWithEscapedSlashesAction="REJECT_REQUEST", HeadersWithUnderscoresAction="REJECT_REQUEST"
    )
    mesh.until("it is refused", lambda: mesh.ask("/b%2Fc").status == 400)
    mesh.until("it is refused", lambda: mesh.ask("/", {"x_a": "1"}).status == 400)
    normalize(PathWithEscapedSlashesAction="UNESCAPE_AND_REDIRECT")
    mesh.until("it is redirected", lambda: mesh.ask("/b%2Fc?d").headers["location"] == "/b/c?d")


def test_the_callers_identity_is_forwarded_unless_sanitized(mesh):
    name = "x-forwarded-client-cert"
    if mesh.callee is ASGI:  # which has it in the scope
        seen = mesh.ask("/", {name: "URI=x"}).seen
        assert (seen.caller.endswith("/svc/web"), name in seen.headers) == (True, False)
    else:
        assert "/svc/web" in mesh.ask().seen.headers[name][-1]
    mesh.write("mesh", "mesh", HTTP={"SanitizeXForwardedClientCert": True})
    mesh.until("it is gone", lambda: name not in mesh.ask("/", {name: "URI=x"}).seen.headers)


# -- what a data plane lacks -----------------------------------------------------------------------


def test_a_required_authorizer_is_never_bypassed(mesh):
    target = {"HttpService": {"Target": {"URI": f"127.0.0.1:{free_port()}"}}}
    extension = {"Name": "builtin/ext-authz", "Required": True, "Arguments": {"Config": target}}
    entry = {"Protocol": "http", "EnvoyExtensions": [extension]}
    mesh.write("service-defaults", **entry)
    denied = {502, 503} if mesh.callee is ASGI else {403}  # a native service ends the connection
    mesh.until("requests are denied", lambda: mesh.ask().status in denied)
    assert mesh.ask().attempts == []
    if mesh.callee is BUILT_IN:  # which has no extensions, and says so
        proxy = mesh.proxies["v1"]
        status = proxy.status()
        assert (status["Ready"], status["Unsupported"]) == (False, [status["Closed"]])
        assert "builtin/ext-authz" in status["Closed"]
        assert "builtin/ext-authz" in proxy.log_path.read_text()


# -- changes ---------------------------------------------------------------------------------------


def test_every_behaviour_changes_under_load_without_a_failed_request(mesh):
    limits = {"InstanceLevel": {"RequestsPerSecond": 100_000}}
    header = {"Field": "header", "FieldValue": "x-test-id"}
    only_in_routers = [
        lambda: mesh.route(ServiceSubset="v1", Mirror={"ServiceSubset": "v2"}),
        lambda: mesh.route(Fault={"Delay": {"Duration": "1ms"}}),
    ]
    changes = [
        lambda: mesh.route(match({"PrefixRewrite": "/new/"}, PathPrefix="/v1/")),
        lambda: mesh.route(ServiceSubset="v2", RequestHeaders={"Set": {"x-a": "1"}}),
        lambda: mesh.route(RequestTimeout="20s", IdleTimeout="20s", RetryOn=["5xx"]),
        *(only_in_routers if mesh.has_routers else []),
        lambda: hash_by(mesh, "ring_hash", header),
        lambda: mesh.resolve(DefaultSubset="v2"),
        lambda: mesh.resolve(PrioritizeByLocality={"Mode": "failover"}),
        lambda: mesh.write("service-splitter", Splits=[{"Weight": 100, "ServiceSubset": "v2"}]),
        lambda: mesh.write("service-defaults", Protocol="http", RateLimits=limits),
        lambda: mesh.write("mesh", "mesh", HTTP={"SanitizeXForwardedClientCert": True}),
        mesh.reset,
    ]
    with mesh.load("/v1/x") as answers:
        for change in changes:
            change()
            wait_for_more("further requests", answers, 15)
    assert {each.seen.target for each in answers} == {"/v1/x", "/new/x"}
