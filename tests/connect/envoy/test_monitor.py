"""The decisions of Envoy's parent."""

import json
import os
import socket
import sys
from functools import partial
from pathlib import Path

import pytest

from lictor.connect.envoy import files, sockets
from lictor.connect.envoy.handshakes import CONNECTED, Handshakes
from lictor.connect.envoy.launch import unnamed_file
from lictor.connect.xds.bootstrap import token_secret


@pytest.mark.parametrize("between", [None, b"", b"two\nlines"])
def test_envoy_sees_only_whole_tokens(tmp_path, between):
    source, target, logged = tmp_path / "token", tmp_path / "copy", []
    source.write_text("the-first-s3cret\n")
    target.write_bytes(first := token_secret("the-first-s3cret"))
    mirror = files.Mirror(
        str(source), str(target), partial(files.token_secret, first), logged.append
    )
    assert not mirror.update()
    source.unlink()
    if between is not None:
        source.write_bytes(between)
    assert (mirror.update(), target.read_bytes(), len(logged)) == (False, first, 1)
    source.write_text("s3cret\r\n")
    assert mirror.update()
    assert json.loads(target.read_bytes()) == json.loads(token_secret("s3cret"))
    assert "s3cret" not in str(logged)


@pytest.mark.parametrize(
    ("connected", "failures", "since"),
    [
        ("110000", "001111", None),  # the agent has stopped
        ("110010", "001223", 2),
        ("111111", "012345", None),  # only new access log connections fail
        ("000011", "123333", None),
    ],
)
def test_only_repeated_handshake_failures_are_a_rejection(connected, failures, since):
    handshakes = Handshakes()
    for now, (state, count) in enumerate(zip(connected, failures, strict=True)):
        found = handshakes.rejected_since(f"{CONNECTED}: {state}\nerrors: {count}\n", now=now)
    assert found == since


@pytest.mark.skipif(sys.platform != "linux", reason="needs pidfd_getfd")
def test_a_connection_is_closed_without_os_pidfd_open(monkeypatch):
    try:
        sockets.shut_down(os.getpid(), lambda _: False)
    except OSError as error:
        pytest.skip(f"this host lends no descriptors: {error}")
    monkeypatch.delattr("os.pidfd_open", raising=False)
    near, far = socket.socketpair()
    with near, far:
        sockets.shut_down(os.getpid(), lambda it: os.path.sameopenfile(it.fileno(), near.fileno()))
        assert far.recv(1, socket.MSG_DONTWAIT) == b""


@pytest.mark.skipif(sys.platform != "linux", reason="needs memfd_create")
def test_the_bootstrap_stays_in_memory_without_os_memfd_create(monkeypatch):
    monkeypatch.delattr("os.memfd_create", raising=False)
    path = Path(unnamed_file("bootstrap", b"token"))
    target, content = path.readlink(), path.read_bytes()
    os.close(int(path.name))
    assert (target.name.startswith("memfd:"), content) == (True, b"token")
