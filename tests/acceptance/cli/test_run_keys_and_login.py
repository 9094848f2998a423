"""``lictor run`` with ``-env-prefix`` and ``-login-method``, as real processes."""

import time
import uuid
from contextlib import suppress

import pytest
from support.cases.acl_login_cases import method, proof, rule
from support.polling import attempts, wait_for
from support.processes import MESH, free_port, new_agent
from support.runs import Runs, python, server

from lictor.client import Client, ClientError

ROOT = str(uuid.uuid4())
TOKENS = f'tokens {{ initial_management = "{ROOT}" agent = "{ROOT}" }}'
ACL = f'-hcl=acl {{ enabled = true default_policy = "deny" {TOKENS} }}'

PICKY = """
import os, socket, sys
value = os.environ["POOL_SIZE"]
print(value, flush=True)
listener = socket.create_server(("127.0.0.1", int(sys.argv[1])))
while listener.fileno() >= 0:
    with listener.accept()[0] as check:
        if value == "hunter-bad":
            listener.close()
        if check.recv(4096):
            check.sendall(b"HTTP/1.1 204 No Content\\r\\n\\r\\n")
"""
"""With a bad value it passes one check and exits, like a server whose workers fail to boot."""


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    agent = new_agent(tmp_path_factory.mktemp("agent"), name="runs", arguments=[MESH, ACL])
    agent.launch()
    for _ in attempts("the agent's node in the catalog"):
        with suppress(ClientError), Client(agent.address, token=ROOT) as client:
            if client.catalog.nodes():
                break
    yield agent
    agent.stop()


@pytest.fixture(scope="module")
def client(agent):
    with Client(agent.address, token=ROOT, timeout=60) as client:
        client.http.put("/v1/acl/auth-method", body=method())
        client.http.put("/v1/acl/binding-rule", body=rule(BindName="${value.name}"))
        yield client


@pytest.fixture
def runs(agent, tmp_path):
    (tmp_path / "tmp").mkdir()
    variables = {"CONSUL_HTTP_ADDR": agent.address, "TMPDIR": str(tmp_path / "tmp")}
    with Runs(tmp_path, variables) as runs:
        yield runs
    print(runs.logs())


def login_flags(directory, bearer_token):
    (directory / "jwt").write_text(bearer_token)
    return ["-login-method=j", f"-login-bearer-token-file={directory / 'jwt'}"]


def test_a_program_that_fails_with_a_new_value_gets_the_old_one_until_a_fix(client, runs):
    port = free_port()
    client.kv.put("web/pool-size", "hunter-1")
    flags = [
        "-env-prefix=web",
        "-env-restart",
        "-check=/",
        "-check-interval=500ms",
        "-drain-delay=0",
    ]
    variables = {"POOL_SIZE": "inherited", "CONSUL_HTTP_TOKEN": ROOT}
    run = runs.start(
        "-name=web", f"-port={port}", *flags, *python(PICKY, port), variables=variables
    )
    run.until("a healthy instance", lambda: client.instances("web"))
    client.kv.put("web/pool-size", "hunter-bad")
    run.until("the old value again", lambda: len(run.output.split()) == 3)
    assert client.kv.get("lictor/run/web/.trial")
    client.kv.put("web/pool-size", "hunter-2")
    run.until("the fix", lambda: "hunter-2" in run.output and not client.kv.keys("lictor/"))
    assert run.output.split() == ["hunter-1", "hunter-bad", "hunter-1", "hunter-2"]
    assert "hunter" not in run.log


def test_a_value_that_cannot_be_a_variable_starts_nothing(client, runs):
    client.kv.put("nul/password", b"hunter\0")
    run = runs.start("-name=nul", f"-token={ROOT}", "-mesh", "-env-prefix=nul/", *server())
    assert run.wait() == 1
    assert "nul/password" in run.log
    assert "hunter" not in run.log
    assert "nul" not in client.catalog.services()
    run.until_gone()


@pytest.mark.parametrize("end", ["terminate", "kill"])
def test_a_login_leaves_no_token_no_file_and_no_instance(client, runs, tmp_path, end):
    def tokens():
        found = client.http.get("/v1/acl/tokens", {"authmethod": "j"}).value()
        return [
            it["AccessorID"] for it in found if it["ServiceIdentities"][0]["ServiceName"] == end
        ]

    now = int(time.time())
    flags = login_flags(tmp_path, proof(sub=end, iat=now, exp=now + 1000))
    flags.append(f"-sidecar-port={free_port()}")
    run = runs.start(f"-name={end}", "-mesh", "-drain-delay=0", *flags, *server())
    run.until("a healthy instance", lambda: client.instances(end))
    (first,) = tokens()
    (file,) = (tmp_path / "tmp").glob("*/token")
    assert file.stat().st_mode & 0o077 == 0
    if end == "terminate":
        secret = file.read_text()
        client.http.request("DELETE", f"/v1/acl/token/{first}")
        run.until("another token", lambda: file.read_text() != secret)
        assert secret not in run.log
    getattr(run.process, end)()
    run.wait()
    run.until_gone()
    wait_for("the logout", lambda: not tokens() and not list((tmp_path / "tmp").iterdir()))
    wait_for("an empty catalog", lambda: not any(end in it for it in client.catalog.services()))


@pytest.mark.usefixtures("client")
def test_a_refused_login_is_an_error_at_once(runs, tmp_path):
    flags = login_flags(tmp_path, "hunter.hunter.hunter")
    run = runs.start("-name=job", "-start-timeout=0", *flags, "--", "echo", "started")
    assert (run.wait(), run.output) == (1, "")
    assert "login" in run.log
    assert "hunter" not in run.log
    assert list((tmp_path / "tmp").iterdir()) == []


@pytest.mark.usefixtures("client")
def test_an_unknown_auth_method_is_blamed_on_its_flag(runs, tmp_path):
    run = runs.start("-name=job", *login_flags(tmp_path, "a.b.c"), "-login-method=no", "--", "true")
    assert run.wait() == 1
    assert "-login-method" in run.log
