"""``lictor connect ca set-config`` against a real agent."""

import json
import subprocess

from support import processes


def test_a_change_of_lifetime_keeps_the_root_and_a_rotation_is_reported(tmp_path):
    agent = processes.lictor(tmp_path / "agent", arguments=[processes.MESH])

    def set_config(**config):
        (tmp_path / "ca.json").write_text(json.dumps({"Provider": "consul", "Config": config}))
        command = [*processes.lictor_command(), "connect", "ca", "set-config"]
        command += [f"-http-addr={agent.address}", f"-config-file={tmp_path / 'ca.json'}"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True)
        return done.stderr, agent.get("/v1/connect/ca/roots")["ActiveRootID"]

    agent.start()
    try:
        report, root = set_config(PrivateKeyType="ec", PrivateKeyBits=384)
        assert "384" in report
        assert set_config(LeafCertTTL="48h") == ("", root)
    finally:
        agent.kill()
