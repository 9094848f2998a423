"""``lictor connect tap`` on the reference site: both data planes and the gateway."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

import pytest

pytestmark = pytest.mark.timeout(400)

COUNT = 20
TAPS = {
    "shop-web": ("shop", "gateway"),
    "shop-api": ("shop", "shop-web"),
    "bank-web": ("bank", "gateway"),
    "bank-api": ("bank", "bank-web"),
    "gateway": ("gateway", None),
}
"""The token and the caller of each."""


@contextmanager
def tap(site, holder, *args):
    command = [Path(sys.executable).with_name("lictor"), "connect", "tap", *args]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(
        command, env=os.environ | site.environment(holder), text=True, **pipes
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def test_a_team_sees_each_request_on_open_connections_and_no_secret(process_site):
    site = process_site
    with ExitStack() as stack:
        client = stack.enter_context(closing(HTTPConnection("127.0.0.1", site.port("gateway"))))

        def visit(path):
            for team in ("shop", "bank"):
                client.request("GET", path, headers={"Host": f"{team}.test", "Cookie": "secret"})
                with client.getresponse() as response:
                    assert response.read()
                    assert (response.status, response.will_close) == (200, False)

        visit("/")
        running = {}
        for name, (holder, _) in TAPS.items():
            prefix = "/tapped" if name.endswith("api") else "/v1/tapped"  # the router rewrites it
            flags = ["-format=json", f"-count={COUNT}", "-duration=2m", f"-path={prefix}"]
            flags += ["-destination=shop-web"] if name == "gateway" else []
            running[name] = stack.enter_context(tap(site, holder, *flags, name))
        for name, process in running.items():
            assert any("Attached to 1 of 1" in line for line in process.stderr), name
        for number in range(COUNT):
            visit(f"/v1/tapped/{number};jsessionid=secret?key=secret")
        for name, process in running.items():
            output, notices = process.communicate()
            assert process.returncode == 0
            assert f"{COUNT} requests shown, 0 dropped" in notices, name
            assert "secret" not in output
            requests = [json.loads(line) for line in output.splitlines()]
            print(requests[0])
            assert {int(each["Path"].rpartition("/")[2]) for each in requests} == set(range(COUNT))
            caller = TAPS[name][1]
            for each in requests:
                assert (each["Instance"], each.get("Source"), each["Status"]) == (name, caller, 200)
                assert ("/v1/" if name.endswith("api") else ": default") in each["Route"]
                assert not caller or caller in each["Intention"]


def test_a_team_cannot_tap_the_other(process_site):
    with tap(process_site, "bank", "shop-api") as process:
        assert "service:write" in process.communicate()[1]
        assert process.returncode == 1
