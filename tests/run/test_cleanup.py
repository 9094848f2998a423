"""The cleanup after a killed ``lictor run``."""

import subprocess
import sys

import msgspec
import pytest

from lictor.client.http.blocking import HTTPClient
from lictor.client.http.settings import ConnectionSettings
from lictor.connect.sidecar.launch import agent_address


@pytest.mark.acceptance
def test_the_cleanup_process_deregisters_the_service(lictor_agent, tmp_path):
    client = HTTPClient(ConnectionSettings(address=lictor_agent.address))
    try:
        client.put("/v1/agent/service/register", body={"Name": "web"})
        options = tmp_path / "options"
        options.write_bytes(msgspec.json.encode((agent_address(client), "web", False)))
        with options.open("rb") as file:
            command = [sys.executable, "-P", "-m", "lictor.run.cleanup", "0"]
            subprocess.run(command, stdin=file, check=True, timeout=60)
        assert client.get("/v1/agent/services").value() == {}
    finally:
        client.close()
