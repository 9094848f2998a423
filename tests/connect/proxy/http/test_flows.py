"""What a sidecar of an HTTP service notes of who asked for what."""

from support.mesh.http_callee import serving

from lictor.connect.intentions.permissions import HTTPPermission, Permission
from lictor.connect.proxy.ipc import HEARTBEAT_INTERVAL
from lictor.connect.proxycfg.snapshot import Rule

READS = (Permission(action="allow", http=HTTPPermission(path_prefix="/users", methods=("GET",))),)


def test_each_request_is_noted_with_the_pattern_of_its_path():
    rule = Rule(source="web", destination="db", permissions=READS)
    world = serving(rule)
    for line in (b"GET /users/7?x=1", b"GET /users/8", b"PUT /users/8"):
        world.web().send(line + b" HTTP/1.1\r\nHost: db\r\nContent-Length: 0\r\n\r\n")
    world.pass_time(HEARTBEAT_INTERVAL)
    world.settle()
    (noted,) = world.noted
    assert [
        (flow.protocol, flow.method, flow.path, flow.allowed, flow.count) for flow in noted.flows
    ] == [
        ("http", "GET", "/users/:id", True, 2),
        ("http", "PUT", "/users/:id", False, 1),
    ]
    assert noted.flows[0].rule == "web => db allows it by its HTTP permission 1"


def test_requests_are_counted_by_method_and_pattern_in_rows_that_a_report_can_hold():
    world = serving(Rule(source="web", destination="db", permissions=READS))
    for line in (b"PUT /a/7?x=1", b"PUT /a/8", b"PURGE /a;s=1", b"PUT " + b"/1" * 120, b"?"):
        world.web().send(line + b" HTTP/1.1\r\nHost: db\r\nContent-Length: 0\r\n\r\n")
    world.settle()
    rows = world.worker.state.paths.drain()
    found = [(it.method, it.path, it.client_errors, it.failures) for it in rows]
    assert sorted(found) == [("*", "*", 1, 1), ("*", "/:id", 1, 0), ("PUT", "/a/:id", 2, 0)]
