"""``lictor example`` registers itself, serves requests, and deregisters."""

from __future__ import annotations

import re
import signal
import subprocess
import sys
import urllib.request

import pytest
from support.polling import SECONDS

from lictor.cli.commands.example import address_towards
from lictor.cli.demo.example_service import ExampleService
from lictor.client.http.blocking import HTTPClient
from lictor.client.http.settings import ConnectionSettings
from lictor.process.errors import Failure

pytestmark = pytest.mark.acceptance


def test_the_address_of_a_service_is_the_one_that_its_agent_reaches():
    assert address_towards(HTTPClient(ConnectionSettings(address="127.0.0.1:8500"))) == "127.0.0.1"


def test_an_unresolvable_agent_is_reported():
    with pytest.raises(Failure, match="Error finding a route to nobody"):
        address_towards(HTTPClient(ConnectionSettings(address="nobody.invalid:8500")))


@pytest.mark.slow
def test_the_example_service_registers_serves_and_deregisters(agent):
    agent.answers = {
        "PUT /v1/agent/service/register": b"",
        "PUT /v1/agent/service/deregister/api-1": b"",
    }
    words = [f"-http-addr={agent.address}", "-name=api", "-id=api-1", "-port=0"]
    process = subprocess.Popen(
        [sys.executable, "-P", "-m", "lictor.cli.main", "example", *words],
        stdout=subprocess.PIPE,
        text=True,
    )
    try:
        output = process.stdout.readline()
        address = re.fullmatch(r"api-1 on (127\.0\.0\.1:\d+), registered\n", output)[1]
        with urllib.request.urlopen(f"http://{address}/", timeout=SECONDS) as answer:
            assert answer.read() == b"hello from api-1\n"
        process.send_signal(signal.SIGTERM)
        process.communicate(timeout=SECONDS)
    finally:
        process.kill()
    assert process.returncode == 0
    assert agent.requests == list(agent.answers)
    assert agent.bodies["PUT /v1/agent/service/register"].startswith(
        b'{"Name":"api","ID":"api-1","Address":"127.0.0.1","Port":%s,'
        % address.partition(":")[2].encode()
    )


def test_without_registration_it_serves_on_loopback_and_needs_no_agent(lictor, monkeypatch):
    served = []
    monkeypatch.setattr(ExampleService, "serve_forever", lambda it: served.append(it))
    words = ("-http-addr=nobody.invalid:8500", "-register=false", "-port=0", "-upstream=db:9191")
    assert lictor("example", *words).code == 0
    (service,) = served
    assert (service.server_address[0], service.upstream) == ("127.0.0.1", "http://127.0.0.1:9191/")


def test_an_upstream_requires_a_sidecar(lictor, agent):
    output = lictor("example", "-upstream=api:9191")
    assert output.code == 1
    assert "-upstream must be name:port and requires -sidecar-port" in output.stderr
