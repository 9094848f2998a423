"""Conformance rows for routine work, which costs no request and no open stream."""

import signal
from contextlib import ExitStack, closing, contextmanager

import pytest
from support.polling import wait_for, wait_for_more
from support.processes import free_port

from lictor.connect.proxy.policy.retries import UNREACHED

from .application import Instance
from .mesh import ALLOW_WEB, ENVOY, NO_EJECTION
from .streams import Stream

DRAIN_DELAY = 1.5
"""Seconds within which a drain would begin that a change causes only after it was applied."""


@contextmanager
def streams(mesh, *ports):
    """Open streams: two to each instance of ``api``, and one to each of ``ports``."""
    with ExitStack() as stack:
        opened = [stack.enter_context(Stream(mesh, port)) for port in ports]
        for subset in ("v1", "v2"):
            mesh.route(ServiceSubset=subset)
            opened += [stack.enter_context(Stream(mesh, mesh.port)) for _ in range(2)]
        mesh.route()
        yield opened


def assert_complete(opened, *, after=0.0):
    """Each stream still carries data ``after`` seconds from now, and then ends in order."""
    flowing = [each.flows(after=after if each is opened[0] else 0.0) for each in opened]
    assert flowing == [True] * len(opened), opened
    assert [each.finish() for each in opened] == flowing, opened


def assert_not_drained(mesh, opened):
    """The streams outlast any drain that the changes so far have caused."""
    assert opened[0].flows(after=DRAIN_DELAY), opened
    mesh.settled()
    assert_complete(opened, after=0.2)


def start_again(proxy):
    proxy.stop()
    proxy.start(seconds=60)


def test_sigterm_to_one_of_several_proxies_costs_nothing(mesh):
    proxy = mesh.proxies["v1"]
    with streams(mesh) as opened, mesh.load(is_long=True) as answers:
        try:
            proxy.process.send_signal(signal.SIGTERM)
            assert_complete(opened, after=1.5)
            assert proxy.process.wait(timeout=30) == 0
            wait_for_more("requests without it", answers, 30)
        finally:
            start_again(proxy)
        wait_for_more("requests with it", answers, 30)
    mesh.until_each_instance_answers()


def test_sigterm_to_the_last_proxy_before_a_failover_costs_nothing(mesh):
    """The catalog lists the stopped instance throughout, as it does until its check fails."""
    proxy = mesh.proxies["v1"]
    mesh.resolve(DefaultSubset="v1", Failover={"v1": {"ServiceSubset": "v2"}})
    ports = [mesh.port, mesh.tcp_port] if mesh.has_tcp_port else [mesh.port]
    for port in ports:
        mesh.until("v1 answers", lambda port=port: mesh.ask(port=port).seen.instance == "v1")
    try:
        with mesh.load() as answers:
            proxy.process.send_signal(signal.SIGTERM)
            assert proxy.process.wait(timeout=30) == 0
            wait_for_more("requests without it", answers, 30)
        for port in ports:
            assert mesh.instances(20, body=b"once", port=port) == {"v2": 20}
    finally:
        start_again(proxy)
        start_again(mesh.proxies["web"])  # which has ejected the instance
    mesh.until_each_instance_answers()


def test_sigterm_to_the_callers_proxy_lets_open_streams_finish(mesh):
    mesh.start_db()
    proxy = mesh.proxies["web"]
    try:
        with streams(mesh, mesh.db_port) as opened:
            proxy.process.send_signal(signal.SIGTERM)
            assert_complete(opened, after=1.5)
        assert proxy.process.wait(timeout=30) == 0
    finally:
        start_again(proxy)
    mesh.until_each_instance_answers()


def test_a_restart_of_an_agent_costs_nothing(mesh):
    mesh.start_db()
    with streams(mesh, mesh.db_port) as opened, mesh.load(is_long=True) as answers:
        for name in ("c0", mesh.callee_agent):
            mesh.site.agents[name].stop()
            try:
                wait_for_more(f"requests without {name}", answers, 40)
            finally:
                mesh.site.run(mesh.site.start(name))
        mesh.until_the_proxies_follow()
        assert_not_drained(mesh, opened)


def test_a_deploy_costs_nothing(mesh):
    def answered_by(instance):
        return wait_for(f"{instance} answers", lambda: mesh.ask().seen.instance == instance)

    with streams(mesh) as opened, mesh.load(is_long=True), ExitStack() as stack:
        with mesh.deployed("v3") as withdraw:
            answered_by("v3")
            for _ in range(100):
                if (last := stack.enter_context(Stream(mesh, mesh.port))).instance == "v3":
                    break
                last.finish()
            assert last.instance == "v3"
            withdraw()
            mesh.until("v3 gets no requests", lambda: mesh.ask().seen.instance != "v3")
            assert_complete([last], after=1.5)
        assert_complete(opened)


@pytest.mark.parametrize("protocol", ["http", "tcp"])
def test_a_stopped_application_is_avoided(mesh, protocol):
    """Its proxy runs, the catalog lists it, and it is not ejected."""
    name, port, stopped = f"half-{protocol}", free_port(), free_port()
    mesh.write("service-defaults", name, Protocol=protocol)
    mesh.write("service-intentions", name, **ALLOW_WEB)
    running = mesh.new_instance(name, f"{name}-running")
    broken = mesh.new_instance(name, f"{name}-stopped") | {"Port": stopped}

    def post():
        return mesh.ask(body=b"once", port=port, headers={"X-Test-Reply": "Connection: close"})

    def until_it_answers(instance):
        wait_for(instance, lambda: [each.instance for each in post().attempts] == [instance])

    with ExitStack() as stack:
        for proxy in [mesh.add_callee(body, stack) for body in (running, broken)]:
            proxy.start(seconds=60)
        upstream = {"DestinationName": name, "LocalBindPort": port, "Config": NO_EJECTION}
        stack.enter_context(mesh.upstream(**upstream))
        until_it_answers(running["ID"])
        with closing(Instance("first", mesh.requests, port=stopped)):
            until_it_answers("first")
        if protocol == "tcp":  # a proxy learns of it from a connection that it loses
            mesh.until("no connection is lost", lambda: post().status == post().status == 200)
        else:
            for answer in [post() for _ in range(20)]:
                assert (answer.seen.body, len(answer.attempts)) == ("once", 1)
        with closing(Instance("second", mesh.requests, port=stopped)):
            until_it_answers("second")


def test_an_application_cannot_claim_that_it_was_not_reached(mesh):
    headers = {"X-Test-Attempts": "503,200", "X-Test-Reply": ": ".join(UNREACHED)}
    answer = mesh.ask("/", headers, b"once")
    assert (answer.status, len(answer.attempts)) == (503, 1)
    assert UNREACHED[0] not in answer.headers


OTHER = {"Name": "other", "Action": "allow"}
PERMISSIONS = {"Name": "other", "Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/a"}}]}


def test_unrelated_intentions_and_settings_cost_nothing(mesh, tmp_path):
    mesh.start_db()
    with streams(mesh, mesh.db_port) as opened, mesh.load(is_long=True):
        mesh.write("service-intentions", Sources=[*ALLOW_WEB["Sources"], PERMISSIONS])
        mesh.write("service-intentions", "db", Sources=[*ALLOW_WEB["Sources"], OTHER])
        mesh.resolve(ConnectTimeout="7s")
        mesh.write("service-defaults", Protocol="http", LocalConnectTimeoutMs=7000)
        mesh.write("service-defaults", "other", Protocol="grpc")
        mesh.write("service-intentions", "other", **ALLOW_WEB)
        if ENVOY not in {mesh.caller, mesh.callee}:  # it drains an Envoy, and the write warns
            logs = {"Enabled": True, "Type": "file", "Path": str(tmp_path / "access.log")}
            mesh.write("proxy-defaults", "global", AccessLogs=logs)
        assert_not_drained(mesh, opened)


def test_a_drain_of_mesh_gateways_costs_no_short_request(mesh, tmp_path):
    gateways = [mesh.proxies[name] for name in ("near", "far")]

    def draining():
        assert mesh.ask("/", {"X-Test-Sleep": "0.2"}, b"once").status == 200
        return [each.is_draining() for each in gateways]

    mesh.route(ServiceSubset="v2")  # whose sidecar does not drain
    assert not any(draining())
    logs = {"Enabled": True, "Type": "file", "Path": str(tmp_path / "access.log")}
    mesh.write("proxy-defaults", "global", AccessLogs=logs)
    wait_for("the drains", lambda: all(draining()))
    wait_for("their end", lambda: not any(draining()))


@pytest.mark.parametrize(("denied", "allowed"), [("api", "db"), ("db", "api")], ids=["http", "tcp"])
def test_a_deny_ends_the_denied_streams_and_no_others(mesh, denied, allowed):
    mesh.start_db()
    with streams(mesh, mesh.db_port) as (to_db, *to_api):
        opened = {"api": to_api, "db": [to_db]}
        mesh.write("service-intentions", denied, Sources=[{"Name": "web", "Action": "deny"}])
        wait_for("their end", lambda: not any(each.flows() for each in opened[denied]))
        assert not any(each.finish() for each in opened[denied])
        assert_complete(opened[allowed], after=1.0)
