"""The Docker sync between a scripted engine and a real agent, one round at a time."""

import os
import signal
import time
from contextlib import ExitStack, closing

import msgspec
import pytest
from structlog.testing import capture_logs
from support.fake_docker import FakeDocker, container
from support.kubernetes_cluster import Process
from support.kubernetes_objects import documented_policy, instances, token_with
from support.polling import wait_for
from support.processes import free_port, lictor_command
from support.sync_process import get

from lictor.client import Client
from lictor.sync.docker.engine import Engine, Event
from lictor.sync.docker.observer import Observer
from lictor.sync.docker.options import Options
from lictor.sync.docker.worker import AGENT, DOCKER, Worker
from lictor.sync.errors import SyncError

pytestmark = pytest.mark.acceptance

WEB, DB = (container(name, {"service": name}) for name in ("web", "db"))
WALL = time.time  # noqa: TID251


class Host:
    def __init__(self, server, stack, folder):
        self.admin, self.token_file, self.time = server.admin, folder / "token", 0.0
        self.logs = stack.enter_context(capture_logs())
        self.docker = stack.enter_context(closing(FakeDocker()))
        self.docker.put(WEB)
        self.grant('service "db-secret" { policy = "deny" }')
        self.client = stack.enter_context(Client(server.address, token_file=str(self.token_file)))
        engine = stack.enter_context(closing(Engine({"DOCKER_HOST": self.docker.url})))
        self.observer = Observer(engine, lambda: WALL() + self.time)
        self.restart()

    def restart(self, **flags):
        self.worker = Worker(self.client, self.observer, Options(**flags), lambda: self.time)

    def grant(self, rules=""):
        secret, _ = token_with(self.admin, os.urandom(8).hex(), documented_policy("docker") + rules)
        self.token_file.write_text(secret)

    def checks(self):
        return list(self.admin.http.get("/v1/agent/checks").value().values())

    def synced(self):
        self.worker.sync()
        return sorted((each["ServiceName"], each["Status"]) for each in self.checks())

    def wipe(self):
        for each in self.admin.http.get("/v1/agent/services").value():
            self.admin.agent.deregister(each)

    def kill(self, entry, number):
        event = self.docker.emit("kill", entry, signal=str(number))
        self.observer.receive(msgspec.convert(event, Event))

    def problems(self):
        return sorted(each["name"] for each in self.logs if each["event"] == "found a problem")


@pytest.fixture
def host(server, tmp_path):
    with ExitStack() as stack:
        host = Host(server, stack, tmp_path)
        yield host
        host.wipe()


def test_a_dry_run_writes_nothing_and_shows_what_the_token_may_not_write(host):
    host.docker.put(container("denied", {"service": "db-secret"}))
    change, problem, _ = host.worker.dry_run()
    assert change == "add web 127.0.0.1:32768 (web)"
    assert "db-secret" in problem
    assert not host.checks()


def test_a_refusal_costs_one_container_and_is_logged_once(host):
    host.docker.put(container("denied", {"service": "db-secret"}))
    host.docker.put(container("large", {"service": "large", "meta.a": "x" * 600}))
    host.docker.put(DB)
    for host.time in (0, 1, 40):
        assert host.synced() == [("db", "passing"), ("web", "passing")]
    assert (host.problems(), host.worker.health.obstacles()) == (["denied", "large"], [])


@pytest.mark.parametrize("answer", [(500, {}), (200, None), (200, {}), (200, [{}])])
def test_a_failed_list_removes_nothing_and_confirms_nothing(host, answer):
    host.synced()
    host.admin.agent.update_check(host.checks()[0]["CheckID"], "critical")
    host.docker.overrides["/containers/json"], host.time = answer, 100
    assert (host.synced(), host.worker.health.obstacles()) == ([("web", "critical")], [DOCKER])
    host.docker.overrides.clear()
    assert (host.synced(), host.worker.health.obstacles()) == ([("web", "passing")], [])


def test_a_failed_inspection_removes_nothing_and_costs_one_container(host):
    host.synced()
    host.docker.overrides[f"/containers/{WEB['Id']}/json"] = 500, {}
    host.kill(WEB, 1)
    host.docker.put(DB)
    assert (host.synced(), host.problems()) == ([("db", "passing"), ("web", "passing")], ["web"])


def test_health_is_confirmed_only_when_it_is_due(host):
    host.synced()
    host.admin.agent.update_check(host.checks()[0]["CheckID"], "passing", output="old")
    for host.time, output in ((19, "old"), (21, "")):
        host.synced()
        assert host.checks()[0]["Output"] == output


def test_a_new_sync_and_a_wiped_agent_catch_up(host):
    host.synced()
    host.docker.remove(WEB)
    host.docker.put(DB)
    host.restart()
    assert host.synced() == [("db", "passing")]
    host.wipe()
    assert host.synced() == [("db", "passing")]


def test_a_deleted_token_stops_the_sync_until_its_file_is_replaced(host):
    host.synced()
    accessor = host.client.http.get("/v1/acl/token/self").value()["AccessorID"]
    host.admin.http.delete(f"/v1/acl/token/{accessor}")
    host.docker.put(WEB | {"State": "paused"})
    assert (host.synced(), host.worker.health.obstacles()) == ([("web", "passing")], [AGENT])
    host.grant()
    assert (host.synced(), host.worker.health.obstacles()) == ([("web", "critical")], [])


def test_a_stop_signal_takes_the_traffic_away_and_a_reload_does_not(host):
    for number, status in ((1, "passing"), (15, "critical"), (1, "critical")):
        host.kill(WEB, number)
        assert host.synced() == [("web", status)]
    host.time = 100
    assert host.synced() == [("web", "passing")]


def test_removed_containers_leave_no_state(host):
    host.restart(registrator=True)
    host.docker.put(container("old"), Env=["SERVICE_NAME=db-secret", "SERVICE_KEY=hunter2"])
    host.kill(WEB, 15)
    host.synced()
    assert host.problems() == ["old"]
    assert "hunter2" not in repr((vars(host.observer), host.logs))
    host.docker.containers.clear()
    host.synced()
    assert host.synced() == []
    worker, observer = host.worker, host.observer
    assert not any((worker._renewals, worker._refusals, observer._signals, observer._configs))


def test_an_engine_without_an_id_needs_the_flag(host):
    host.docker.engine_id = ""
    with pytest.raises(SyncError, match="-engine-id"):
        host.synced()
    host.restart(engine_id="mine")
    assert host.synced() == [("web", "passing")]


def test_the_command_follows_events_and_leaves_its_instances(host, server, tmp_path):
    port, listen = host.docker.server_port, free_port()
    app = container("app", {"service": "app", "check": "/version"}, ports={80: port})
    flags = f"-http-addr={server.address}", f"-token-file={host.token_file}"
    command = [*lictor_command(), "sync", "docker", f"-listen=127.0.0.1:{listen}", *flags]
    sync = Process(command, tmp_path / "log", os.environ | {"DOCKER_HOST": host.docker.url})

    def expect(status):
        wait_for(status, lambda: instances(host.admin, "app") == [("127.0.0.1", port, status)])

    try:
        wait_for("readiness", lambda: get(listen, "/ready")[0] == 200)
        assert "lictor_sync_instances 1.0" in get(listen, "/metrics")[1]
        host.docker.put(app)
        expect("passing")
        wait_for("the usual interval", lambda: "5s" in {it.get("Interval") for it in host.checks()})
        host.docker.emit("kill", app, signal="15")
        expect("critical")
        assert sync.stop(signal.SIGTERM) == 0
        assert len(host.checks()) == 3
    finally:
        sync.stop()
        print(sync.log())


def test_a_restart_does_not_hand_a_name_to_another_project(host):
    def api(project):
        labels = {"com.docker.compose.service": "api", "com.docker.compose.project": project}
        return container(project, labels=labels)

    def owners():
        host.worker.sync()
        services = host.admin.http.get("/v1/agent/services").value().values()
        return [it["Meta"]["external-docker-name"] for it in services if it["Service"] == "api"]

    host.restart(all=True)
    for project in ("live", "staging"):
        host.docker.put(api(project))
        assert owners() == ["live"]
    host.docker.remove(api("live"))
    assert owners() == []
    host.docker.put(api("live"))
    assert owners() == ["live"]
