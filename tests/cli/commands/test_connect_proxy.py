import asyncio
from contextlib import closing

import pytest
from structlog.testing import capture_logs
from support.mentions import Mentions
from support.mesh.agent import LoopClock, in_virtual_time

from lictor.connect.proxy.access_log import Access
from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.proxycfg.spec import ProxySpec, UpstreamSpec
from lictor.connect.sidecar import launch as proxy_launch
from lictor.connect.sidecar import lifetime as proxy
from lictor.connect.sidecar.access_log import AccessLogger
from lictor.connect.sidecar.options import Registration
from lictor.runtime.system import SystemClock


@pytest.fixture
def plans(monkeypatch):
    """The plans that would have been run."""
    ran = []

    def run(_, plan):
        ran.append(plan)
        return 0

    monkeypatch.setattr(proxy_launch, "exec_proxy", run)
    monkeypatch.delenv("CONNECT_PROXY_ID", raising=False)
    monkeypatch.delenv("CONNECT_SIDECAR_FOR", raising=False)
    return ran


def at(host, port):
    return Address(host=host, port=port)


def proxies(*ids, of="web"):
    return {
        each: {
            "ID": each, "Kind": "connect-proxy", "Service": f"{of}-sidecar-proxy",
            "Proxy": {"DestinationServiceName": of, "DestinationServiceID": of},
        }
        for each in ids
    }  # fmt: skip


def test_a_sidecar_is_found_by_its_service(lictor, agent, plans):
    agent.answers["GET /v1/agent/services"] = proxies("p1") | proxies("p2", of="db")
    outcome = lictor("connect", "proxy", "-sidecar-for", "web", "-workers=3")
    assert outcome.stdout == (
        "==> Lictor Connect proxy starting...\n"
        "    Configuration mode: Agent API\n"
        "              Proxy ID: p1\n"
    )
    assert (plans[0].proxy, plans[0].workers, plans[0].registration) == ("p1", 3, None)


@pytest.mark.parametrize(
    ("variable", "value"), [("CONNECT_PROXY_ID", "p9"), ("CONNECT_SIDECAR_FOR", "web")]
)
def test_the_environment_can_select_the_proxy(lictor, agent, plans, monkeypatch, variable, value):
    agent.answers["GET /v1/agent/services"] = proxies("p9")
    monkeypatch.setenv(variable, value)
    lictor("connect", "proxy")
    assert plans[0].proxy == "p9"


def test_a_sidecar_may_wait_for_its_agent_and_registration(lictor, agent, plans, reply):
    agent.answers["GET /v1/agent/services"] = [reply(503, b"starting"), {}, proxies("p1")]
    agent.answers["GET /v1/agent/service/p1"] = {}
    lictor("connect", "proxy", "-sidecar-for=web", "-start-timeout=1m")
    assert plans[0].proxy == "p1"
    assert lictor("connect", "proxy", "-sidecar-for=db", "-start-timeout=1ms").code == 1


def test_sidecar_for_ignores_case_unless_that_is_another_service(lictor, agent, plans):
    agent.answers["GET /v1/agent/services"] = proxies("p1") | {"Web": {"ID": "Web"}}
    lictor("connect", "proxy", "-sidecar-for=WEB")
    lictor("connect", "proxy", "-sidecar-for=Web")
    assert [each.proxy for each in plans] == ["p1"]


def test_proxy_id_takes_precedence_over_sidecar_for(lictor, agent, plans):
    lictor("connect", "proxy", "-sidecar-for=a", "-proxy-id=b")
    assert plans[0].proxy == "b"


def test_a_proxy_may_be_described_by_flags(lictor, agent, plans):
    outcome = lictor(
        "connect", "proxy", "-service=web", "-upstream=db:9001", "-upstream=near.query:9002",
        "-upstream=prepared_query/far:[::1]:9003", "-listen=:8443", "-service-addr=127.0.0.1:80",
        "-register", "-register-id=7", "-admin-addr=127.0.0.1:19000", "-fail-closed-after=5m",
    )  # fmt: skip
    assert outcome.stdout == (
        "==> Lictor Connect proxy starting...\n"
        "    Configuration mode: Flags\n"
        "               Service: web\n"
        "              Upstream: db => 127.0.0.1:9001\n"
        "              Upstream: near => 127.0.0.1:9002\n"
        "              Upstream: far => [::1]:9003\n"
        "       Public listener: :8443 => 127.0.0.1:80\n"
    )
    (plan,) = plans
    assert plan.proxy == ProxySpec(
        "web-proxy-7",
        "web",
        Address("0.0.0.0", 8443, dual_stack=True),
        at("127.0.0.1", 80),
        (
            UpstreamSpec("db", at("127.0.0.1", 9001)),
            UpstreamSpec("near", at("127.0.0.1", 9002), "prepared_query"),
            UpstreamSpec("far", at("::1", 9003), "prepared_query"),
        ),
    )
    assert plan.registration == Registration(
        id="web-proxy-7",
        name="web-proxy",
        service="web",
        address=Address("0.0.0.0", 8443, dual_stack=True),
    )
    assert (plan.admin, plan.fail_closed_after) == (at("127.0.0.1", 19000), 300.0)


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (
            [],
            "-sidecar-for ... -proxy-id ... -service",
        ),
        (
            ["-sidecar-for=x"],
            "no sidecar for x ... ACLs ... -token-file",
        ),
        (
            ["-sidecar-for=web"],
            "web ... -proxy-id ... p1, p2",
        ),
        (
            ["-service=a", "-listen=:1"],
            "-listen ... -service-addr",
        ),
        (["-service=a", "-listen=1"], '"1" ... no port'),
        (
            ["-service=a", "-register"],
            "-register ... -listen",
        ),
        (
            ["-service=a", "-log-level=foo"],
            "-log-level ... foo ... TRACE",
        ),
        (["x"], "no arguments"),
    ],
)  # fmt: skip
def test_invalid_input_is_refused_in_consuls_wording(lictor, agent, plans, words, expected):
    agent.answers["GET /v1/agent/services"] = proxies("p1", "p2")
    outcome = lictor("connect", "proxy", *words)
    assert (outcome.code, outcome.stderr.strip()) == (1, Mentions(expected))
    assert plans == []


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("foo", "foo ... NAME:PORT"),
        ("foo:bar", 'port "bar"'),
        (
            "a.b:1",
            '.query ... ".b"',
        ),
    ],
)
def test_a_malformed_upstream_is_a_flag_error(lictor, agent, plans, text, expected):
    outcome = lictor("connect", "proxy", "-service=a", f"-upstream={text}")
    assert outcome.code == 1
    assert outcome.stderr == Mentions(expected)


def test_a_full_disk_costs_lines_of_the_access_log_and_no_connection():
    ended = Access(time="", direction="inbound", protocol="tcp", outcome="ok")
    with capture_logs() as logs, closing(AccessLogger(SystemClock(), "/dev/full")) as log_access:
        for _ in range(3):
            log_access(ended)
    assert [each["event"] for each in logs] == ["access log not written"]


def test_a_sidecar_ends_with_the_network_of_its_container(monkeypatch):
    networks = [[(1, "lo"), (2, "eth0")]] * 3 + [[(1, "lo")]]
    monkeypatch.setattr("socket.if_nameindex", lambda: networks.pop(0))
    with capture_logs() as logs:
        in_virtual_time(lambda: proxy.wait_for_network_loss(LoopClock(), "client-1"))
    assert networks == []
    assert logs[0]["event"].startswith("the shared container network is gone")


@pytest.mark.parametrize(
    ("agent", "networks"),
    [("client-1", [["lo"]]), ("127.0.0.1", [["lo", "eth0"], ["lo"]]), ("", [["eth0"], ["lo"]])],
)
def test_a_sidecar_that_needs_no_network_keeps_running(monkeypatch, agent, networks):
    def found():
        names = networks.pop(0) if len(networks) > 1 else networks[0]
        return list(enumerate(names))

    monkeypatch.setattr("socket.if_nameindex", found)

    async def main():
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(proxy.wait_for_network_loss(LoopClock(), agent), 60)

    in_virtual_time(main)
