"""What a real Consul changes during a migration never allows more in Lictor."""

import pytest
from support import polling
from support.migration import MANAGEMENT, SECONDS, Pair

pytestmark = [pytest.mark.slow, pytest.mark.needs_consul, pytest.mark.timeout(900)]

MANAGES = {"Policies": [{"Name": "global-management"}]}


def wait_for(what, condition):
    polling.wait_for(what, condition, seconds=SECONDS, interval=0.1)


def admits(agent, secret, path="/v1/operator/raft/configuration"):
    return agent.request("GET", path, None, {"X-Consul-Token": secret}).status == 200


@pytest.fixture
def pair(tmp_path):
    with Pair(tmp_path) as pair:
        yield pair.start()


def test_capitals_in_a_legacy_token_grant_only_what_was_accepted(pair):
    def write(secret, rules):
        pair.consul.put("/v1/acl/update", {"ID": secret, "Rules": f'operator = "read"\n{rules}'})

    capitals = 'key "a" { policy = "WRITE" }\n'
    write("early", capitals)
    wait_for("its ID", lambda: all(it["AccessorID"] for it in pair.consul.get("/v1/acl/tokens")))
    pair.migrate("start", "-accept-loss")
    write("late", capitals)
    wait_for("its ID", lambda: all(it["AccessorID"] for it in pair.consul.get("/v1/acl/tokens")))
    wait_for("the copy", lambda: admits(pair.lictor, "late", "/v1/acl/token/self"))
    assert [admits(pair.lictor, each) for each in ("early", "late")] == [True, False]
    assert "-accept-loss" in pair.migrate("status").stdout
    assert "capitals" in pair.migrate("start", "-accept-loss").stdout
    assert "left_out" not in pair.lictor.log_path.read_text()
    assert admits(pair.lictor, "late")
    write("late", capitals + 'key "b" { policy = "WRITE" }')
    wait_for("the denial", lambda: not admits(pair.lictor, "late"))
    assert pair.migrate("finish", "-max-hold=1m", check=False).returncode == 1
    pair.migrate("finish", "-force", "-max-hold=1m")
    assert [admits(pair.lictor, each) for each in ("early", "late")] == [True, False]


def test_the_last_management_token_is_revoked_and_a_new_one_of_consul_recovers(pair):
    consul, lictor = pair.consul, pair.lictor
    pair.migrate("start")
    old = consul.get("/v1/acl/token/self")["AccessorID"]
    lictor.kill()
    new, weak = (consul.put("/v1/acl/token", it).json()["SecretID"] for it in (MANAGES, {}))
    consul.request("DELETE", f"/v1/acl/token/{old}", None, {"X-Consul-Token": new})
    lictor.launch()

    def is_revoked():
        try:
            return lictor.request("GET", "/v1/lictor/migration").status == 403
        except OSError:
            return False

    wait_for("the revocation", is_revoked)
    for secret, code in ((weak, 1), (new, 0)):
        pair.token_file.write_text(secret)
        done = pair.migrate("start", check=False)
        assert done.returncode == code, done.stderr
    assert [admits(lictor, each) for each in (MANAGEMENT, new)] == [False, True]
