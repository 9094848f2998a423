"""From which address the sidecar dials a program, and which checks a closed port would refuse."""

import pytest

from lictor.connect.proxycfg.snapshot import Address
from lictor.run.definition import Definition
from lictor.run.inbound.checks import refused_checks
from lictor.run.inbound.sources import with_source

V4, V6, OTHER = "10.0.0.1", "fd00::1", "10.0.0.2"


@pytest.mark.parametrize(
    ("called", "hosts", "sources", "dialled"),
    [
        ("127.0.0.1", [], [V4, V6], ("127.0.0.1", V4)),
        ("127.0.0.1", ["0.0.0.0"], [V6, V4], ("127.0.0.1", V4)),
        ("127.0.0.1", [V4, "127.0.0.1"], [V4], ("127.0.0.1", V4)),
        ("127.0.0.1", ["0.0.0.0"], ["192.0.0.8", V4], ("127.0.0.1", V4)),  # it has no route
        ("127.0.0.1", ["127.0.0.1", "::1"], [V4, V6], ("127.0.0.1", "")),
        ("127.0.0.1", ["::"], [V6], ("::1", V6)),
        ("127.0.0.1", [], [V6], ("::1", V6)),
        ("127.0.0.1", ["0.0.0.0"], [], ("127.0.0.1", "")),
        ("::1", ["::"], [V4, V6], ("::1", V6)),
        ("::1", ["::"], [V4], ("127.0.0.1", V4)),
        ("localhost", ["0.0.0.0"], [V4], ("127.0.0.1", V4)),
        ("localhost", ["::1"], [V4, V6], ("localhost", "")),
        (V4, ["0.0.0.0"], [V4], ("127.0.0.1", V4)),
        (V4, [V4], [V4, OTHER], (V4, OTHER)),
    ],
)
def test_only_a_program_on_loopback_is_dialled_from_loopback(called, hosts, sources, dialled):
    found = with_source(
        Address(host=called, port=80),
        hosts,
        sources,
        can_dial=lambda source, _: source != "192.0.0.8",
        is_listening=lambda _: True,
    )
    assert (found.host, found.source) == dialled


@pytest.mark.parametrize(
    ("check", "is_exposed", "is_refused"),
    [
        ({"HTTP": "http://localhost/up"}, False, True),
        ({"HTTP": "http://localhost/up"}, True, False),
        ({"HTTP": "http://localhost:8080/a:80"}, False, False),
        ({"TCP": "[::1]:80"}, True, True),
        ({"GRPC": "10.0.0.1:80/shop"}, False, True),
        ({"H2PING": "localhost:80"}, True, True),
        ({"UDP": "localhost:80"}, False, False),
        ({"Args": ["pg_isready"]}, False, True),
        ({"Args": ["pg_isready"], "DockerContainerID": "db"}, False, False),
        ({"TTL": "5s"}, False, False),
    ],
)
def test_which_checks_a_closed_port_would_refuse(check, is_exposed, is_refused):
    sidecar = {"Proxy": {"Expose": {"Checks": is_exposed}}}
    service = {"Name": "web", "Port": 80, "Check": check, "Connect": {"SidecarService": sidecar}}
    definition = Definition(service, "builtin", suffix="1", address="")
    assert refused_checks(definition) == ([check] if is_refused else [])
