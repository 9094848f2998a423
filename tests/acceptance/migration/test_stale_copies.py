"""Lictor fails closed while it cannot follow a real Consul."""

import json
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import polling
from support.migration import MANAGEMENT, SECONDS, Pair

pytestmark = [pytest.mark.slow, pytest.mark.needs_consul, pytest.mark.timeout(900)]

MIGRATION = "/v1/lictor/migration"
MATCH = "/v1/connect/intentions/match?by=destination&name=db&index="
ALLOW = {"SourceName": "web", "DestinationName": "db", "Action": "allow"}


def wait_for(what, condition):
    polling.wait_for(what, condition, seconds=SECONDS, interval=0.1)


def test_without_acls_the_mesh_denies_until_consul_is_back(tmp_path):
    def is_allowed():
        return lictor.get("/v1/connect/intentions/check?source=web&destination=db")["Allowed"]

    with ThreadPoolExecutor() as pool, Pair(tmp_path, acls=False) as pair:
        consul, lictor = pair.start().consul, pair.lictor
        consul.request("POST", "/v1/connect/intentions", json.dumps(ALLOW))
        pair.migrate("start")
        index = lictor.request("GET", f"{MATCH}0").headers["x-consul-index"]
        watch = pool.submit(lictor.get, MATCH + index)
        consul.kill()
        wait_for("the deadline", lambda: lictor.get(MIGRATION)["ClosesAt"])
        assert is_allowed()
        pair.migrate("start", "-max-stale=1s")
        assert [each["Action"] for each in watch.result()["db"]] == ["deny"]
        assert not is_allowed()
        assert lictor.request("GET", "/v1/agent/connect/ca/leaf/web").status == 500
        consul.launch()
        wait_for("the next good round", is_allowed)


def test_during_a_halt_a_forwarded_deletion_revokes_and_keys_outlast_the_bound(tmp_path):
    def status_for(secret, path="/v1/catalog/nodes"):
        return lictor.request("GET", path, None, {"X-Consul-Token": secret}).status

    with Pair(tmp_path) as pair:
        consul, lictor = pair.start().consul, pair.lictor
        policy = consul.put("/v1/acl/policy", {"Name": "a", "Rules": 'key "a" { policy = "read" }'})
        links = {"Policies": [{"ID": policy.json()["ID"]}]}
        gone, kept = (consul.put("/v1/acl/token", links).json() for _ in range(2))
        consul.put("/v1/kv/a", "1")
        archive = consul.request("GET", "/v1/snapshot").body
        consul.put("/v1/kv/a", "2")
        pair.migrate("start")
        consul.request("PUT", "/v1/snapshot", archive)
        wait_for("the halt", lambda: lictor.get(MIGRATION)["Halted"])
        assert lictor.request("POST", "/v1/connect/intentions", json.dumps(ALLOW)).status == 500
        assert len(consul.get("/v1/connect/intentions")) == 1
        login = json.dumps({"AuthMethod": "a", "BearerToken": "b"})
        assert b"migration" in lictor.request("POST", "/v1/acl/login", login).body
        assert lictor.request("DELETE", f"/v1/acl/token/{gone['AccessorID']}").status == 200
        assert [status_for(each["SecretID"]) for each in (gone, kept)] == [403, 200]
        pair.migrate("start", "-max-stale=1s")
        wait_for("the closure", lambda: status_for(kept["SecretID"]) == 403)
        assert status_for(kept["SecretID"], "/v1/kv/a") == 200
        assert lictor.request("PUT", "/v1/kv/a", "3").status == 200
        status = pair.migrate("status", check=False)
        assert (status.returncode, "-max-stale" in status.stdout) == (1, True)
        pair.migrate("start", "-resync")
        wait_for("the reopening", lambda: status_for(MANAGEMENT, "/v1/acl/tokens") == 200)
        assert [status_for(each["SecretID"]) for each in (gone, kept)] == [403, 200]


def test_a_token_that_consul_has_revoked_cannot_steer_and_can_log_out(tmp_path):
    def send(token, method, path, body=None):
        return lictor.request(method, path, body, {"X-Consul-Token": token["SecretID"]}).status

    def step(token, name, secret=""):
        access = {"Addresses": [consul.url], "Token": secret or own["SecretID"]}
        return send(token, "PUT", f"{MIGRATION}/{name}", json.dumps(access))

    with Pair(tmp_path) as pair:
        consul, lictor = pair.start().consul, pair.lictor
        links = {"Policies": [{"Name": "global-management"}]}
        own, deleted, reader, kept = (consul.put("/v1/acl/token", links).json() for _ in range(4))
        consul.put("/v1/acl/policy", {"Name": "read", "Rules": 'acl = "read"'})
        pair.token_file.write_text(own["SecretID"])
        pair.migrate("start", "-max-stale=10m")
        lictor.put("/v1/catalog/register", {"Node": "external", "Address": "127.0.0.1"})
        assert send(kept, "GET", "/v1/kv/a") == 404
        consul.request("DELETE", f"/v1/acl/token/{own['AccessorID']}")
        wait_for("the deadline", lambda: lictor.get(MIGRATION)["ClosesAt"])
        consul.request("DELETE", f"/v1/acl/token/{deleted['AccessorID']}")
        consul.put(f"/v1/acl/token/{reader['AccessorID']}", {"Policies": [{"Name": "read"}]})
        assert step(kept, "start?max-stale=1s") == 200
        wait_for("the closure", lambda: lictor.get(MIGRATION)["Closed"])
        for name in ("start?max-stale=1h", "start?resync", "abort?force"):
            assert [step(each, name) for each in (deleted, reader)] == [403, 403]
        assert step(kept, "abort") == 409, "it names the external node"
        assert step(kept, "start?max-stale=1h") == 200

        assert send(deleted, "GET", "/v1/catalog/nodes") == 200
        assert send(deleted, "POST", "/v1/acl/logout") == 403
        assert send(deleted, "GET", "/v1/catalog/nodes") == 403

        consul.kill()  # a rebuilt Consul knows none of the tokens, but has revoked none
        shutil.rmtree(consul.data_dir)
        consul.launch()
        consul.wait_until_ready()
        assert step(kept, "start?resync", MANAGEMENT) == 200
