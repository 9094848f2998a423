"""Both clients against a test agent, the reference site (as the team ``shop``) and Consul."""

import subprocess
import uuid
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

import pytest
from support import processes
from support.agent_pair import running
from support.polling import wait_for
from support.site.processes import ProcessSite

from lictor import client as lc
from lictor.client import Check, Op
from lictor.testing import background_agent

SITE = pytest.param("site", marks=[pytest.mark.acceptance, pytest.mark.needs_envoy])
CONSUL = pytest.param("consul", marks=[pytest.mark.acceptance, pytest.mark.needs_consul])
only_lictor = pytest.mark.parametrize("variables", [SITE], indirect=True)


@pytest.fixture(scope="module")
def consul(tmp_path_factory):
    yield from running(processes.consul, tmp_path_factory.mktemp("consul"))


@pytest.fixture(scope="module")
def in_process():
    with background_agent() as agent:
        yield agent


@pytest.fixture(scope="module")
def small_site(tmp_path_factory):
    with ProcessSite(tmp_path_factory.mktemp("site"), servers=("s0",), workloads=False) as site:
        yield site


@pytest.fixture(params=["in-process", SITE, CONSUL])
def variables(request, monkeypatch):
    if request.param == "site":
        variables = request.getfixturevalue("small_site").environment("shop")
    elif request.param == "in-process":
        variables = {"CONSUL_HTTP_ADDR": request.getfixturevalue("in_process").http_url}
    else:
        variables = {"CONSUL_HTTP_ADDR": request.getfixturevalue("consul").address}
    for name, value in variables.items():
        monkeypatch.setenv(name, value)


@pytest.fixture
def c(variables, connect):
    return connect()


@pytest.fixture
def p(c):
    """A prefix of this test's own."""
    prefix = f"shop/{uuid.uuid4().hex[:8]}/"
    yield prefix
    c.kv.delete_prefix(prefix)


@pytest.fixture
def web():
    return f"shop-{uuid.uuid4().hex[:8]}"


def test_a_key_reads_back_as_it_was_written(c, p):
    assert c.kv.get(f"{p}a") is None
    written = {"a": b"10", "empty": b"", "dir/ä ?#%2F+&": bytes(range(256))}
    for key, value in written.items():
        assert c.kv.put(p + key, value, flags=2**64 - 1)
        entry = c.kv.get(p + key)
        assert (entry.key, entry.value, entry.flags) == (p + key, value, 2**64 - 1)
    assert {each.key.removeprefix(p): each.value for each in c.kv.list(p)} == written
    assert c.kv.keys(p, separator="/") == [f"{p}a", f"{p}dir/", f"{p}empty"]
    c.kv.delete_prefix(p)
    assert c.kv.list(p) == c.kv.keys(p) == []


def test_a_check_and_set_fails_after_another_write(c, p):
    assert [c.kv.put(f"{p}a", "1", cas=0) for _ in range(2)] == [True, False]
    index = c.kv.get(f"{p}a").modify_index
    assert [c.kv.put(f"{p}a", value, cas=index) for value in "23"] == [True, False]
    assert not c.kv.delete(f"{p}a", cas=index)
    assert c.kv.get(f"{p}a").text == "2"


def test_a_transaction_applies_all_or_nothing(c, p):
    results = c.kv.transaction(Op.check_missing(f"{p}a"), Op.put(f"{p}a", "1"), Op.get(f"{p}a"))
    assert [each.value for each in results] == [b"", b"1"]
    with pytest.raises(lc.TransactionFailed) as failed:
        c.kv.transaction(Op.delete(f"{p}a"), Op.put(f"{p}b", "2", cas=7))
    assert list(failed.value.errors) == [1]
    assert c.kv.keys(p) == [f"{p}a"]
    index = results[0].modify_index
    c.kv.transaction(Op.check_index(f"{p}a", index), Op.delete_prefix(p))
    assert c.kv.keys(p) == []


def test_a_watch_yields_each_change_and_ends_when_it_is_closed(c, p):
    with c.kv.watch(f"{p}a") as watch, ThreadPoolExecutor() as pool:
        assert next(watch) is None
        waiting = pool.submit(next, watch)
        c.kv.put(f"{p}other", "")
        c.kv.put(f"{p}a", "1")
        assert waiting.result(10).value == b"1"
        c.kv.delete(f"{p}a")
        assert next(watch) is None
        waiting = pool.submit(list, watch)
        watch.close()
        assert waiting.result(5) == []


def test_a_service_is_registered_and_passing_during_the_block(c, web):
    with c.register(web, port=8080, ttl=10, tags=["v1"], meta={"zone": "a"}) as registration:
        (instance,) = c.instances(web)
        assert (instance.id, instance.port, instance.tags) == (registration.id, 8080, ("v1",))
        assert (instance.meta, instance.status) == ({"zone": "a"}, "passing")
        assert instance.address == instance.node.address != ""
        assert instance.node.name in [node.name for node in c.catalog.nodes()]
        assert c.catalog.services()[web] == ("v1",)
        assert c.instances(web, tags="v1", where="Service.Meta.zone == a") == [instance]
        assert c.instances(web, tags=["v1", "v2"]) == []
        c.agent.maintenance(registration.id, enable=True)
        assert c.instances(web) == []
        assert [each.status for each in c.health.service(web)] == ["critical"]
        assert registration.id in [each.service_id for each in c.health.checks("critical")]
    assert c.health.service(web) == []
    assert c.catalog.datacenters() == ["dc1"]


@pytest.mark.parametrize("ttl", [0.6, None])
def test_a_service_that_the_agent_forgot_is_registered_again(c, web, ttl):
    with c.register(web, port=1, ttl=ttl) as registration:
        c.agent.deregister(registration.id)
        wait_for("the service", lambda: c.instances(web))


@pytest.mark.parametrize("variables", ["in-process"], indirect=True)
def test_tags_and_meta_change_in_place_unless_the_client_would_register_them_again(c, web):
    change = {
        "add_tags": "new",
        "remove_tags": ["old"],
        "set_meta": {"k": "v"},
        "remove_meta": "xy",
    }
    given, expected = {"Tags": ["old"], "Meta": {"xy": ""}}, lc.TagsAndMeta(("new",), {"k": "v"})
    service_id = c.agent.register(web, port=1, tags=given["Tags"], meta=given["Meta"])
    assert c.agent.update_service(service_id, **change) == expected
    c.agent.deregister(service_id)
    external = {"Node": web, "Address": "192.0.2.1", "Service": {"Service": web, **given}}
    with lc.Client() as other:
        other.http.put("/v1/catalog/register", body=external)
    assert c.catalog.update_service(web, web, **change) == expected
    assert [each.tags for each in c.instances(web)] == [("new",)]
    with lc.Client() as other:
        other.http.put("/v1/catalog/deregister", body={"Node": web})
    for ttl in (10.0, None):
        with c.register(web, port=1, ttl=ttl) as kept, pytest.raises(lc.Refused) as refusal:
            c.agent.update_service(kept.id, **change)
        assert (refusal.value.status, "register()" in refusal.value.body) == (409, True)


def test_a_failing_check_keeps_an_instance_out_of_discovery(c, web):
    with c.register(web, port=1, checks=[Check(tcp="127.0.0.1:1")]):
        assert (c.instances(web), len(c.health.service(web)[0].checks)) == ([], 3)


def test_a_registration_removes_the_checks_that_a_killed_process_left(c, web):
    c.agent.register(web, port=1, checks=[Check(tcp="127.0.0.1:1")])
    with c.register(web, port=1):
        assert len(wait_for("the service", lambda: c.instances(web))) == 1


def test_a_session_holds_a_key_until_it_is_destroyed(c, p):
    session = c.sessions.create(name="mine", ttl=30, behavior="delete", lock_delay=0)
    assert c.kv.put(f"{p}a", "", acquire=session)
    c.sessions.renew(session)
    assert c.sessions.get(session) in c.sessions.list()
    assert (c.kv.get(f"{p}a").session, c.sessions.get(session).ttl) == (session, "30s")
    c.sessions.destroy(session)
    assert c.kv.get(f"{p}a") is c.sessions.get(session) is None
    with pytest.raises(lc.NotFound):
        c.sessions.renew(session)


def test_a_lock_excludes_others_and_its_fencing_token_grows(c, p, monkeypatch):
    monkeypatch.setattr("lictor.client.core.lock_holder.GRACE", 20.0)  # for the single attempt
    with c.lock(f"{p}job", timeout=5) as first:
        for timeout in (0, 0.2):
            with pytest.raises(TimeoutError), c.lock(f"{p}job", timeout=timeout):
                pytest.fail("two holders")
        c.kv.transaction(Op.check_session(first.key, first.session), Op.put(f"{p}out", ""))
        assert not first.lost.is_set()
    assert first.lost.is_set()
    with c.lock(f"{p}job", timeout=0) as second:
        assert second.fencing_token > first.fencing_token
        c.kv.delete(second.key)
        assert second.lost.wait(10)
    assert c.kv.keys(p) == [f"{p}out"]
    assert not [each for each in c.sessions.list() if p in each.name]


@only_lictor
def test_a_lock_and_the_command_exclude_each_other(c, p):
    command = [*processes.lictor_command(), "lock"]
    with c.lock(f"{p}job"):
        waited = subprocess.run([*command, "-timeout=1ms", f"{p}job", "true"], capture_output=True)
        assert b"timeout" in waited.stderr
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([*command, "-pass-stdin", f"{p}job", "echo; cat"], **pipes) as holder:
        assert holder.stdout.readline()
        with pytest.raises(lc.LockTimeout), c.lock(f"{p}job", timeout=0):
            pytest.fail("two holders")
        holder.stdin.close()
        with c.lock(f"{p}job", timeout=10):
            assert holder.wait(10) == 0


def test_a_key_that_is_no_lock_is_a_conflict(c, p):
    c.kv.put(f"{p}.lock", "something else")
    with pytest.raises(lc.LockConflict), c.lock(p):
        pytest.fail("it was overwritten")


@dataclass
class Pool:
    size: int
    name: str = "main"


def test_settings_change_as_a_whole_and_keep_the_last_good_ones(c, p):
    with pytest.raises(lc.InvalidSettings) as missing:
        c.settings(p, Pool)
    assert missing.value.key == f"{p}size"
    c.kv.put(f"{p}size", "10")
    changes, errors = [], []
    settings = c.settings(p.rstrip("/"), Pool, on_change=changes.append, on_error=errors.append)
    assert settings.current == Pool(10)
    c.kv.transaction(Op.put(f"{p}size", "many"), Op.put(f"{p}name", "new"))
    wait_for("the error", lambda: errors)
    assert (settings.current, settings.error.key) == (Pool(10), f"{p}size")
    c.kv.put(f"{p}size", "20")
    wait_for("the change", lambda: changes)
    assert (changes, settings.error, len(errors)) == ([Pool(20, "new")], None, 1)


def test_a_config_entry_is_written_read_and_deleted(c, web):
    entry = {"Kind": "service-defaults", "Name": web, "Protocol": "http"}
    assert [c.config.put(entry, cas=0) for _ in range(2)] == [True, False]
    found = c.config.get("service-defaults", web)
    assert found in c.config.list("service-defaults")
    assert c.config.put({**found.fields, "Protocol": "tcp"}, cas=found.modify_index)
    assert not c.config.delete("service-defaults", web, cas=found.modify_index)
    assert c.config.delete("service-defaults", web)
    assert c.config.get("service-defaults", web) is None
    with pytest.raises(lc.InvalidRequest) as refused:
        c.config.put({"Kind": "service-splitter", "Name": web, "Splits": [{"Weight": 5}]})
    assert not refused.value.is_transient


def test_intentions_are_read(c, web):
    body = {"SourceName": "a", "DestinationName": web, "Action": "deny"}
    identity = lc.Client().http.post("/v1/connect/intentions", body=body).value()["ID"]
    found = c.intentions.get("a", web)
    assert (found.action, found in c.intentions.list()) == ("deny", True)
    assert not c.intentions.allows("a", web)
    lc.Client().http.delete(f"/v1/connect/intentions/{identity}")
    assert c.intentions.get("a", web) is None


@only_lictor
def test_intentions_are_written_by_name(c, web):
    c.intentions.put("a", web, "allow", description="why")
    assert (c.intentions.allows("a", web), c.intentions.get("a", web).description) == (True, "why")
    c.config.put({"Kind": "service-defaults", "Name": web, "Protocol": "http"})
    c.intentions.put("a", web, permissions=[{"Action": "allow", "HTTP": {"PathExact": "/"}}])
    assert c.intentions.get("a", web).permissions[0]["HTTP"]["PathExact"] == "/"
    c.intentions.delete("a", web)
    c.config.delete("service-defaults", web)
    assert c.intentions.get("a", web) is None


@only_lictor
def test_a_delete_is_undone(c, p):
    for name in "ab":
        c.kv.put(f"{p}{name}", "old")
    c.kv.delete_prefix(p)
    c.kv.put(f"{p}b", "new")
    plan = c.history.undelete(p, recurse=True, dry_run=True)
    assert (plan.restored, plan.skipped) == ((f"{p}a",), (lc.SkippedKey(f"{p}b", "written"),))
    assert c.history.undelete(p, recurse=True, index=plan.index) == plan
    assert [c.kv.get(f"{p}{name}").value for name in "ab"] == [b"old", b"new"]


@only_lictor
def test_a_key_is_rolled_back_and_purged(c, p):
    key = f"{p}a"
    for value in ("good", "bad"):
        c.kv.put(key, value)
    bad, good = c.history.key(key)
    assert (bad.entry.value, good.action, c.kv.get(key, at=good.index)) == (
        b"bad",
        "create",
        good.entry,
    )
    difference = c.history.diff(key, to=good.index)
    assert [(each.current, each.restored) for each in difference.changes] == [
        (bad.entry, good.entry)
    ]
    assert c.history.rollback(key, to=datetime.fromisoformat(good.time) + timedelta(microseconds=1))
    assert not c.history.rollback(key, to=bad.index, cas=difference.index)
    assert (c.kv.get(key).value, c.history.purge(key)) == (b"good", 2)
    for at in (bad.index, datetime(2001, 1, 1, tzinfo=UTC)):
        with pytest.raises(lc.Gone):
            c.kv.get(key, at=at)


@only_lictor
def test_a_config_entry_is_rolled_back(c, web):
    for protocol in ("http", "grpc"):
        c.config.put({"Kind": "service-defaults", "Name": web, "Protocol": protocol})
    _, first = c.history.config_entry("service-defaults", web)
    assert c.history.rollback_config_entry("service-defaults", web, to=first.index)
    assert c.config.get("service-defaults", web).fields["Protocol"] == "http"
    assert first.entry.fields["Protocol"] == "http"
    c.config.delete("service-defaults", web)


@only_lictor
def test_what_the_token_may_not_do_is_denied_and_not_retried(c):
    for denied in (
        lambda: c.kv.get("bank/lock"),
        lambda: c.kv.put("bank/a", ""),
        lambda: c.kv.transaction(Op.put("bank/a", "")),
        lambda: next(c.kv.watch("bank/lock")),
        lambda: c.lock("bank/job").__enter__(),
        lambda: c.register("bank-x").__enter__(),
        lambda: c.settings("bank/", Pool),
    ):
        with pytest.raises(lc.PermissionDenied):
            denied()


def test_a_watch_with_a_bad_filter_is_not_retried(c, web):
    with c.register(web), pytest.raises(lc.InvalidRequest):
        next(c.watch_instances(web, where="=="))


@pytest.mark.acceptance
@pytest.mark.needs_consul
def test_consul_does_not_answer_a_read_of_the_past_with_the_present(consul, connect):
    with pytest.raises(lc.NotFound):
        connect(consul.address).kv.get("a", at=1)
