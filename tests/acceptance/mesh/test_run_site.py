"""``lictor run`` on the reference site, with each kind of sidecar."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection

import pytest
from support.polling import wait_for
from support.processes import free_port
from support.runs import TIMEOUT, SiteRuns, job, server
from support.soak import SOAK

pytestmark = pytest.mark.timeout(400)


@pytest.fixture
def runs(process_site, tmp_path):
    process_site.load.is_paused = not SOAK
    with SiteRuns(tmp_path, process_site) as started:
        yield started
    print(started.logs())


def status_of(port, path):
    with closing(HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)) as connection:
        connection.request("GET", path)
        return connection.getresponse().status


@pytest.mark.parametrize("plane", ["-mesh", "-envoy", "-node-proxy"])
def test_a_service_is_called_at_once_and_stops_in_order(runs, plane):
    name, caller, to_api, to_service = f"run{plane}", f"job{plane}", free_port(), free_port()
    healthy = f"/v1/health/connect/{name}?passing"
    if plane == "-node-proxy":
        runs.start_node_proxy(name, caller)
    runs.allow(name, "shop-api")
    runs.allow(caller, name)
    flags = [f"-sidecar-port={free_port()}", "-check-interval=1h", "-drain-timeout=5m"]
    flags += [f"-upstream=shop-api:{to_api}", "-stop-timeout=1m"]
    service = runs.service(name, plane, *flags, *server(upstream=to_api))
    service.until("its health", lambda: runs.get(healthy))

    first = runs.service(caller, plane, *job(name, free_port()))
    assert (first.wait(), first.output) == (0, "200\n")
    wait_for("the job's removal", lambda: not runs.in_catalog(caller))

    beside = runs.service(caller, "-mesh", f"-upstream={name}:{to_service}")
    beside.until("its upstream", lambda: "sidecar ready" in beside.log)
    with ThreadPoolExecutor() as pool:
        held = pool.submit(status_of, to_service, "/slow")
        service.until("the request", lambda: "held" in service.output)
        service.process.terminate()
        service.until("its withdrawal", lambda: not runs.get(healthy))
        service.until("its wait", lambda: "draining" in service.log)
        (service.directory / "release").touch()
        assert held.result() == 200
    assert (service.wait(), service.output) == (7, "held\nlast call 200\n")
    assert "around the mesh" not in service.log
    wait_for("its removal", lambda: not runs.in_catalog(name))
    service.until_gone()


def test_a_killed_run_takes_the_program_envoy_and_the_registration_with_it(runs):
    program = ["--", "sh", "-c", "setsid sleep 600 & echo started; sleep 600"]
    flags = [f"-port={free_port()}", f"-sidecar-port={free_port()}", "-check=none"]
    run = runs.service("run-killed", "-envoy", *flags, *program)
    run.until("its health", lambda: runs.get("/v1/health/connect/run-killed?passing"))
    run.process.kill()
    run.until_gone()
    wait_for("its removal, before it would expire", lambda: not runs.in_catalog("run-killed"))


def test_a_weak_token_starts_nothing(runs):
    token = {"CONSUL_HTTP_TOKEN": runs.token("run-other")}
    run = runs.start("-name=run-weak", "-mesh", *server(), variables=token)
    assert (run.wait(), run.output) == (1, "")
    assert 'service identity "run-weak"' in run.log
    assert not runs.in_catalog("run-weak")
    run.until_gone()


def test_a_denied_job_waits_for_its_intention(runs):
    run = runs.service(
        "run-denied", "-mesh", f"-upstream=bank-api:{free_port()}", "--", "echo", "up"
    )
    run.until("the reason", lambda: "deny run-denied => bank-api" in run.log)
    assert run.output == ""
    runs.allow("run-denied", "bank-api")
    assert (run.wait(), run.output) == (0, "up\n")


def test_a_replaced_token_is_followed_and_a_revoked_one_ends_the_traffic(
    runs, process_site, tmp_path
):
    site, file = process_site, tmp_path / "token"
    api = site.api(runs.AGENT, "management")

    def install():
        grants = {"ServiceIdentities": [{"ServiceName": "run-rotated"}]}
        token = site.run(api.put("/v1/acl/token", grants))
        file.write_text(token["SecretID"])
        return f"/v1/acl/token/{token['AccessorID']}"

    def is_healthy():
        return runs.get("/v1/health/connect/run-rotated?passing")

    first = install()
    flags = [f"-token-file={file}", f"-sidecar-port={free_port()}", "-drain-delay=0s"]
    run = runs.start("-name=run-rotated", "-mesh", *flags, *server())
    run.until("its health", is_healthy)
    assert site.run(api.request("DELETE", first)).status == 200
    run.until("the end of its traffic", lambda: not is_healthy())
    second = install()
    runs.callback(lambda: site.run(api.request("DELETE", second)))
    run.until("its recovery", is_healthy)
    run.process.terminate()
    assert run.wait() == 7
    wait_for("its removal", lambda: not runs.in_catalog("run-rotated"))
