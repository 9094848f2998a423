"""Both clients while their token is rotated and revoked."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from uuid import uuid4

import pytest
from support.polling import attempts, wait_for

import lictor.testing
from lictor.cli.api.change_stream import follow_changes
from lictor.client import Client, PermissionDenied
from lictor.client.core import balancer
from lictor.client.core.outage import Outage
from lictor.client.core.steps import Ask, Sleep
from lictor.client.http.credentials import Credentials
from lictor.client.http.settings import ConnectionSettings
from lictor.registry.http.routing import reauthorized

RULES = "".join(
    f'{kind}_prefix "" {{ policy = "write" }}\n'
    for kind in ("key", "service", "session", "node", "agent")
)


@pytest.fixture(scope="module")
def admin():
    with (
        lictor.testing.cluster(1, acls=True) as cluster,
        Client(cluster.leader.address, token=cluster.token) as client,
    ):
        client.http.put("/v1/acl/policy", body={"Name": "app", "Rules": RULES})
        yield client


@pytest.fixture
def issue(admin, tmp_path):
    """Writes a new token to the file, and returns its path in the API."""

    def write():
        token = admin.http.put("/v1/acl/token", body={"Policies": [{"Name": "app"}]}).value()
        (tmp_path / "token").write_text(token["SecretID"])
        return f"/v1/acl/token/{token['AccessorID']}"

    return write


def test_a_rotation_keeps_locks_and_watches(admin, issue, connect, tmp_path):
    old = issue()
    c = connect(admin.http.settings.address, token_file=tmp_path / "token")
    c.kv.put("app/a", "1")
    with ThreadPoolExecutor() as pool, c.lock("job") as held, c.kv.watch_prefix("app/") as watch:
        next(watch)
        waiting = pool.submit(next, watch)
        assert not held.lost.wait(0.1)
        issue()
        admin.http.put(old, body={"Policies": []})  # its blocking query comes back empty
        admin.http.delete(old)
        c.kv.put("app/a", "2")
        assert [entry.text for entry in waiting.result(30)] == ["2"]
        assert not held.lost.wait(0.1)


def test_the_balancer_fails_closed_and_recovers(admin, issue, connect, tmp_path, monkeypatch):
    monkeypatch.setattr(balancer, "DENIAL_GRACE", 0.1)
    admin.agent.register("db", port=1)
    old = issue()
    c = connect(admin.http.settings.address, token_file=tmp_path / "token")

    def choose():
        try:
            return c.balancer.choose("db")
        except PermissionDenied:
            return None

    wait_for("the instance", choose)
    admin.http.delete(old)
    wait_for("the denial", lambda: choose() is None)
    issue()
    wait_for("the recovery", choose)


def test_a_stream_of_metrics_ends_with_its_token(admin, issue, tmp_path, monkeypatch):
    monkeypatch.setattr(reauthorized, "INTERVAL", 0.0)
    monkeypatch.setattr("lictor.registry.http.api.agent.metrics.STREAM_INTERVAL", 0.05)
    token = issue()
    with (
        Client(admin.http.settings.address, token_file=tmp_path / "token") as c,
        c.http.open("GET", "/v1/agent/metrics/stream") as stream,
    ):
        assert stream.read1()
        admin.http.delete(token)
        wait_for("the end of the stream", lambda: not stream.read1())


def test_the_change_stream_shows_what_a_new_token_may_read(admin, issue, tmp_path):
    rules = 'key "delta/b" { policy = "read" }'
    admin.http.put("/v1/acl/policy", body={"Name": "narrow", "Rules": rules})
    narrow = admin.http.put("/v1/acl/token", body={"Policies": [{"Name": "narrow"}]}).value()
    issue()
    admin.kv.put("delta/a", "1")
    with (
        Client(admin.http.settings.address, token_file=tmp_path / "token") as c,
        closing(follow_changes(c.http, {"kv": "delta/"}, "", on_error=pytest.fail)) as events,
    ):

        def added():
            _, event = next(events)
            return "Snapshot" in event, [entry["Key"] for entry in event["KV"]["Added"]]

        assert added() == (True, ["delta/a"])
        (tmp_path / "token").write_text(narrow["SecretID"])
        admin.kv.put("delta/b", "1")
        assert added() == (False, ["delta/b"])
        admin.kv.delete("delta/b")
        assert added() == (True, ["delta/b"])
        assert next(events)[1]["KV"]["Deleted"] == ["delta/b"]


def test_an_emptied_file_does_not_bring_back_another_token(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (path := tmp_path / "token").write_text("own")
    errors = []
    settings = ConnectionSettings(token="from-the-environment", token_file="token")
    credentials = Credentials(settings, on_error=errors.append)
    assert credentials.token() == "own"
    monkeypatch.chdir(tmp_path.parent)
    path.write_text("")
    assert (credentials.token(), len(errors)) == ("own", 1)
    path.write_text("next")
    assert credentials.token() == "next"


def test_a_denied_token_is_retried_ever_more_slowly_and_a_new_one_at_once():
    outage, now, retries = Outage("watch"), 0.0, []
    for _ in range(6):
        steps, result = outage.pause(PermissionDenied(403, "")), None
        for _ in attempts("the end of the pause", interval=0):
            try:
                effect = steps.send(result)
            except StopIteration:
                break
            now += effect.seconds if isinstance(effect, Sleep) else 0
            result = {Ask.NOW: now, Ask.TOKEN: "old" if now < 27 else "new"}.get(effect)
        retries.append(now)
    assert retries == [1, 3, 7, 15, 25, 27]


def test_instances_that_acls_hide_are_reported_once(admin, connect, caplog):
    name = f"hidden-{uuid4().hex}"
    node = {"Node": "elsewhere", "Address": "127.0.0.2", "Service": {"Service": name}}
    admin.http.put("/v1/catalog/register", body=node)
    rules = 'service_prefix "" { policy = "read" }'
    admin.http.put("/v1/acl/policy", body={"Name": name, "Rules": rules})
    token = admin.http.put("/v1/acl/token", body={"Policies": [{"Name": name}]}).value()
    c = connect(admin.http.settings.address, token=token["SecretID"])
    assert c.instances("absent") == c.instances(name) == c.balancer.choose(name) == []
    (warning,) = [each for each in caplog.messages if "node:read" in each]
    assert name in warning
