from __future__ import annotations

import os
import re
import socket

import pytest

from lictor.daemon.logs.syslog import Syslog


def test_lines_reach_the_daemon_as_those_of_consul_do(tmp_path):
    daemon = str(tmp_path / "log")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listening:
        listening.bind(daemon)
        syslog = Syslog("local0", wall=lambda: 1_797_619_062.0, daemon=daemon)
        syslog.write("    [INFO]  agent: a")
        syslog.close()
        received = listening.recv(1000).decode()
    assert re.fullmatch(
        rf"<133>Dec 1[789] \d\d:\d\d:42 consul\[{os.getpid()}\]: \[INFO\]  agent: a\n", received
    )


def test_an_unreachable_daemon_is_reported_once(tmp_path, capsys):
    syslog = Syslog("USER", wall=lambda: 0.0, daemon=str(tmp_path / "log"))
    syslog.write("a")
    syslog.write("b")
    syslog.close()
    assert capsys.readouterr().err.count("syslog drops lines") == 1


def test_a_stream_socket_gets_whole_lines_also_after_a_restart(tmp_path):
    path = tmp_path / "log"
    syslog = Syslog("USER", wall=lambda: 0.0, daemon=str(path))
    for word in ("first", "second"):
        with socket.socket(socket.AF_UNIX) as listening:
            listening.bind(str(path))
            listening.listen()
            listening.settimeout(5)
            syslog.write(word)
            with listening.accept()[0] as stream:
                assert stream.recv(1000).endswith(f"]: {word}\n".encode())
        path.unlink()
    syslog.close()


def test_an_unknown_facility_is_refused():
    with pytest.raises(ValueError, match=r"syslog_facility.*NOPE"):
        Syslog("NOPE", wall=lambda: 0.0)
