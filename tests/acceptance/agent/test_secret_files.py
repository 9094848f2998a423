"""A real agent whose token and gossip key are in files of their own."""

from base64 import b64encode

import pytest
from support.polling import wait_for
from support.processes import Agent, lictor_command

pytestmark = pytest.mark.acceptance

OLD_KEY, NEW_KEY = (b64encode(letter * 32).decode() for letter in (b"o", b"n"))
SETTINGS = """encrypt_file = "key"
acl { enabled = true default_policy = "allow" tokens { agent_recovery_file = "token" } }"""


def test_the_files_are_read_again_and_a_failed_reload_keeps_what_ran(tmp_path):
    def status(token, path="/v1/agent/self", method="GET"):
        return agent.request(method, path, headers={"X-Consul-Token": token}).status

    (key := tmp_path / "key").write_text(f"{OLD_KEY}\r\n", encoding="utf-16")
    (token := tmp_path / "token").write_text("hunter2\n")
    agent = Agent("node-1", lictor_command(), tmp_path, ["-log-level=trace", f"-hcl={SETTINGS}"])
    agent.restart()
    try:
        assert (status("hunter2"), status("hunter3")) == (200, 403)
        token.write_text("hunter3\n")
        wait_for("the new token", lambda: status("hunter3") == 200)
        key.write_text(NEW_KEY)
        token.unlink()
        assert status("hunter3", "/v1/agent/reload", "PUT") == 500
        assert (status("hunter2"), status("hunter3")) == (403, 200)
        assert set(agent.get("/v1/operator/keyring")[0]["Keys"]) == {OLD_KEY}
        token.write_text("hunter3\n")
        assert status("hunter3", "/v1/agent/reload", "PUT") == 200
        assert set(agent.get("/v1/operator/keyring")[0]["Keys"]) == {OLD_KEY, NEW_KEY}
        shown = agent.request("GET", "/v1/agent/self").text + agent.log()
    finally:
        agent.kill()
    assert not any(secret in shown for secret in ("hunter", OLD_KEY, NEW_KEY))
