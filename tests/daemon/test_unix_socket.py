"""The owner and mode of the agent's Unix socket."""

import asyncio
import os
import re
import stat

import msgspec
import pytest

from lictor.daemon.assemble import start_agent
from lictor.daemon.unix_socket import remove_stale_socket, set_permissions
from lictor.registry.config import InvalidConfig, Listen
from lictor.registry.config.sections import UnixSockets
from lictor.runtime.system import system_runtime
from lictor.testing import dev_config


async def ask(path, request):
    reader, writer = await asyncio.open_unix_connection(path)
    writer.write(request)
    answer = await reader.read()
    writer.close()
    return answer


async def test_the_api_is_answered_on_a_socket_that_others_may_use(tmp_path):
    path = tmp_path / "http.sock"
    path.touch()
    config = dev_config({"unix_sockets": {"mode": "0777"}})
    addresses = (Listen(str(path), 0), *config.listeners.http)
    listeners = msgspec.structs.replace(config.listeners, http=addresses)
    agent = await start_agent(
        msgspec.structs.replace(config, listeners=listeners), system_runtime()
    )
    try:
        assert agent.http_addresses[0].text == f"unix://{path}"
        assert stat.filemode(path.stat().st_mode) == "srwxrwxrwx"
        written = await ask(
            path,
            b"PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 1\r\n\r\n1",
        )
        assert written.startswith(b"HTTP/1.1 200 OK")
        read = await ask(path, b"GET /v1/kv/a?raw HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        assert read.endswith(b"\r\n\r\n1")
    finally:
        await agent.close()
    assert not path.exists()


@pytest.mark.parametrize(
    ("rules", "reason"),
    [
        (UnixSockets(user="no-such"), 'user is "no-such"'),
        (UnixSockets(group="no-such"), 'group is "no-such"'),
        (UnixSockets(mode="9"), 'mode is "9"'),
    ],
)
def test_an_invalid_owner_or_mode_is_refused(rules, reason, tmp_path):
    with pytest.raises(InvalidConfig, match=re.escape(f"unix_sockets.{reason}")):
        set_permissions(tmp_path, rules)


def test_owners_are_numbers_or_names(tmp_path):
    set_permissions(
        tmp_path, UnixSockets(user=str(os.getuid()), group=str(os.getgid()), mode="700")
    )
    assert stat.filemode(tmp_path.stat().st_mode) == "drwx------"


def test_a_file_with_content_is_not_replaced_by_a_socket(tmp_path):
    path = tmp_path / "agent.hcl"
    path.write_text("server = true")
    with pytest.raises(FileExistsError):
        remove_stale_socket(path)
    assert path.read_text() == "server = true"
