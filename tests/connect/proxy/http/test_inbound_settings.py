"""What the service's own settings and the mesh entry do to inbound requests."""

import pytest
from msgspec import convert
from msgspec.structs import replace
from support.mesh.http_callee import (
    ALL,
    FINE,
    WEB,
    answered,
    forwarded_request,
    get,
    received_by,
    serving,
)

from lictor.connect.discovery.config_entries import InstanceRateLimits, MeshSettings
from lictor.connect.intentions.permissions import HeaderPermission, HTTPPermission, Permission
from lictor.connect.proxycfg.snapshot import Policy, Rule


def normalizing(**settings):
    return convert({"HTTP": {"Incoming": {"RequestNormalization": settings}}}, MeshSettings)


def outcome(world, request):
    """The target that the application gets, or the status of the refusal."""
    peer = world.web().send(request)
    return (
        forwarded_request(world).split()[1].decode()
        if world.applications
        else int(received_by(peer).split()[1])
    )


@pytest.mark.parametrize(
    ("rule", "settings", "sent", "result"),
    [
        (ALL, None, "/100%", "/100%"),
        (ALL, None, "/a/../b%0A", "/a/../b%0A"),
        (WEB, None, "/100%", 400),
        (WEB, None, "/a%3Ab", "/a:b"),
        (WEB, {}, "/a%2Fb", 400),
        (WEB, {"PathWithEscapedSlashesAction": "KEEP_UNCHANGED"}, "/a%2Fb", "/a%2Fb"),
        (WEB, {"PathWithEscapedSlashesAction": "KEEP_UNCHANGED"}, "/a%2Fb;c", 400),
        (WEB, {"PathWithEscapedSlashesAction": "UNESCAPE_AND_FORWARD"}, "/a%2F..%2Fadmin", 403),
        (WEB, {"InsecureDisablePathNormalization": True}, "/%61dmin", "/%61dmin"),
        (ALL, {"MergeSlashes": True}, "//a%3A//b", "/a%3A/b"),
    ],
)
def test_the_target_is_normalized_only_for_permissions_or_on_request(rule, settings, sent, result):
    mesh = MeshSettings() if settings is None else normalizing(**settings)
    assert outcome(serving(rule, mesh=mesh), get(sent)) == result


def test_a_redirect_stays_on_the_host():
    world = serving(mesh=normalizing(PathWithEscapedSlashesAction="UNESCAPE_AND_REDIRECT"))
    assert b"\r\nLocation: /example.test/\r\n" in received_by(
        world.web().send(get("/%2F%5Cexample.test/"))
    )


def denying(**header):
    http = HTTPPermission(header=(HeaderPermission(name="x-role", **header),))
    rest = Permission(action="allow", http=HTTPPermission(path_prefix="/"))
    permissions = (Permission(action="deny", http=http), rest)
    return Rule(source="web", destination="db", permissions=permissions)


def on_header(name, **condition):
    return HTTPPermission(header=(HeaderPermission(name=name, **condition),))


@pytest.mark.parametrize(
    ("denied", "header", "arrives"),
    [
        (HTTPPermission(path_prefix="/admin"), "SCRIPT_NAME", False),
        (HTTPPermission(path_regex="/admin"), "X.Rewrite_url", False),
        (on_header(":path", exact="/admin"), "Path-Info", False),
        (HTTPPermission(methods=("DELETE",)), "X-HTTP-Method-Override", False),
        (on_header(":method", exact="DELETE"), "X-Method-Override", False),
        (HTTPPermission(path_prefix="/admin"), "X-HTTP-Method-Override", True),
        (HTTPPermission(methods=("DELETE",)), "SCRIPT_NAME", True),
        (
            replace(on_header("X-Forwarded-Prefix", exact="/a", invert=True), path_prefix="/"),
            "X-Forwarded-Prefix",
            True,
        ),
    ],
)
def test_an_override_is_dropped_if_permissions_depend_on_it(denied, header, arrives):
    rest = Permission(action="allow", http=on_header("host", present=True))
    permissions = (Permission(action="deny", http=denied), rest)
    world = serving(Rule(source="web", destination="db", permissions=permissions))
    world.web().send(get("/a/admin", f"{header}: /a"))
    request = forwarded_request(world)
    assert request.startswith(b"GET /a/admin ")
    assert (header.encode() in request) == arrives


def test_trailers_cannot_carry_forbidden_headers():
    world = serving(denying(present=True))
    trailers = b"0\r\nX_Role: admin\r\nX-Forwarded-Client-Cert: x\r\nHost: y\r\nSum: 1\r\n\r\n"
    world.web().send(get("/", "Transfer-Encoding: chunked", method="POST", body=trailers))
    assert forwarded_request(world).endswith(b"\r\n\r\n0\r\nSum: 1\r\n\r\n")


def test_a_raised_header_limit_does_not_let_a_long_value_past_a_deny_rule():
    world = serving(denying(regex="a+"), max_request_headers_kb=96, capacity=1 << 20)
    assert outcome(world, get("/", "X-Role: " + "a" * 80_000)) == 403


def test_reauthorizing_a_request_takes_no_token_and_is_not_limited():
    world = serving()
    limits = InstanceRateLimits(requests_per_second=1)
    world.change(public=replace(world.snapshot.public, rate_limits=limits))
    peer = world.web().send(get())
    refused = received_by(world.web().send(get()))
    assert refused.startswith(b"HTTP/1.1 429 ")
    assert b"x-envoy-ratelimited: true" in refused
    for index in (1, 2):
        world.change(policy=Policy(rules=(ALL,), index=index))
    world.pass_time(1.1)
    assert answered(world, peer) == FINE


def test_the_local_idle_timeout_ends_a_silent_request():
    world = serving()
    world.change(public=replace(world.snapshot.public, idle_timeout=2.0))
    peer = world.web().send(get())
    world.pass_time(2.1)
    assert received_by(peer).endswith(b"stream timeout")
