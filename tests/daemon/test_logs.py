"""Log lines, as people and as programs read them."""

import io
import sys
from pathlib import Path

import msgspec
import pytest
import structlog

from lictor.process.log_output import Logs


@pytest.fixture
def lines():
    kept = []
    yield kept
    structlog.reset_defaults()


def test_a_line_has_time_level_logger_and_message(lines):
    Logs().configure("INFO", json=False, wall=lambda: 1_795_000_000.1234, write=lines.append)
    structlog.get_logger("raft").info("became leader", term=7, why="a b")
    assert lines == [
        '    2026-11-18T11:06:40.123Z [INFO]  agent.raft: became leader: term=7 why="a b"'
    ]


def test_lower_levels_are_left_out(lines):
    Logs().configure("warn", json=False, wall=lambda: 0.0, write=lines.append)
    log = structlog.get_logger("http")
    log.info("hidden")
    log.error("shown")
    assert [line.split(": ", 1)[1] for line in lines] == ["shown"]


class Full(io.StringIO):
    def flush(self):
        raise OSError(28, "No space left on device")


def test_a_failing_output_does_not_fail_the_caller(lines, monkeypatch):
    full = Full()
    monkeypatch.setattr(sys, "stdout", full)
    Logs().configure("INFO", json=False, wall=lambda: 0.0)
    structlog.get_logger("agent").info("synced", service="web")
    assert "synced" in full.getvalue()


@pytest.mark.parametrize("json", [False, True])
def test_non_utf8_bytes_are_escaped(lines, json):
    Logs().configure("INFO", json=json, wall=lambda: 0.0, write=lines.append)
    log = structlog.get_logger("http")
    path = Path("a \udcff")
    log.info(str(path), path=str(path), place=path)
    try:
        raise ValueError(path)
    except ValueError:
        log.exception("failed")
    text = "".join(lines)
    assert text.encode().count(rb"\udcff") == 4


def test_a_reload_changes_the_log_level(lines):
    logs = Logs()
    logs.configure("INFO", json=False, wall=lambda: 0.0, write=lines.append)
    log = structlog.get_logger("http")
    logs.show_from("ERR")
    log.info("hidden")
    logs.show_from("DEBUG")
    log.debug("shown")
    assert [line.split(": ", 1)[1] for line in lines] == ["shown"]


def test_the_logs_of_another_program_are_its_own(lines):
    Logs().show_from("ERR")
    assert not structlog.is_configured()


def test_json_lines_have_the_same_fields(lines):
    Logs().configure("DEBUG", json=True, wall=lambda: 0.5, write=lines.append)
    structlog.get_logger("dns").debug("asked", name="web.service.consul")
    assert msgspec.json.decode(lines[0]) == {
        "@level": "debug",
        "@message": "asked",
        "@module": "agent.dns",
        "@timestamp": "1970-01-01T00:00:00.500000Z",
        "name": "web.service.consul",
    }


def test_an_unknown_level_is_named_with_the_known_ones():
    with pytest.raises(ValueError, match=r"zzz.*TRACE"):
        Logs().configure("zzz", json=False, wall=lambda: 0.0)


@pytest.fixture
def own(lines):
    logs = Logs()
    logs.configure("WARN", json=False, wall=lambda: 0.0, write=lines.append)
    return logs


def events(lines):
    return [line.split(": ", 1)[1] for line in lines]


def test_a_follower_gets_lines_below_the_output_level(own, lines):
    received = []
    stop = own.follow("debug", received.append, json=False)
    log = structlog.get_logger("raft")
    log.debug("one")
    log.warning("two")
    stop()
    log.debug("three")
    log.warning("four")
    assert events(received) == ["one", "two"]
    assert events(lines) == ["two", "four"]


def test_each_follower_has_a_level_and_a_form(own, lines):
    grave, all_as_json = [], []
    own.follow("ERR", grave.append, json=False)
    own.follow("TRACE", all_as_json.append, json=True)
    log = structlog.get_logger("http")
    log.info("one", key="k")
    log.error("two")
    assert events(grave) == ["two"]
    assert [msgspec.json.decode(line)["@message"] for line in all_as_json] == ["one", "two"]
    assert events(lines) == ["two"]


def test_following_an_unknown_level_is_refused(own):
    with pytest.raises(ValueError, match="zzz"):
        own.follow("zzz", print, json=False)


@pytest.mark.parametrize("is_journal", [False, True])
def test_only_the_journal_gets_priorities(lines, monkeypatch, tmp_path, is_journal):
    path = tmp_path / "out"
    with path.open("w") as out, monkeypatch.context() as patch:
        journal = (path if is_journal else tmp_path).stat()
        patch.setenv("JOURNAL_STREAM", f"{journal.st_dev}:{journal.st_ino}")
        patch.setattr(sys, "stdout", out)
        Logs().configure("INFO", json=False, wall=lambda: 0.0, copies=[lines.append])
        log = structlog.get_logger("agent")
        log.info("a")
        log.warning("b")
        log.error("c", exception="    a traceback")
    starts = [line[:3] for line in path.read_text().splitlines()]
    assert starts == (["<6>", "<4>", "<3>", "<3>"] if is_journal else ["   "] * 4)
    assert [line[:3] for line in lines] == ["   "] * 3
