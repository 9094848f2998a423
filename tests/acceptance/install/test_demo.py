"""The demo completes its tour, and leaves no process or file behind."""

from __future__ import annotations

import os
import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from support import processes
from support.envoy import HAS_ENVOY
from support.polling import attempts, wait_for

STEPS = [
    r"server-\d +[0-9a-f-]{36} +127\.0\.0\.1:\d+ +leader +true",
    r"client-2  127\.0\.0\.1:\d+ +alive   client",
    r"1 1 \d+ 7f000001\.addr\.dc1\.consul\.",
    r"\napi\nconsul\ndb\nweb\n",
    r"Keys rolled back to index \d+: 1\n.*\n2s\n",
    r"server-\d is the new leader; writes waited \d+\.\d s\.\n.*\nyes\n",
    r"Created: web => db \(deny\)",
    r"\nDenied\n",
    r"\nAllowed\n",
    r"\nThe tour finished in \d+ s; .*\n$",
]


MESH_STEPS = [
    r"hello from web-1\n +hello from api-\d\n +hello from db-1\n",
    r"An API gateway lets(?s:.*)gateway .*synced" if HAS_ENVOY else "Left out: the API gateway",
    r"hello from web-1, cannot reach",
    r"breaks: api => db, GET /",
    r"round_robin(  api-\d  [1-6]\d%){3} .* 0 of \d+ failed\n",
    r"peak_ewma .* 0 of \d+ failed\n",
    r"Step 1 of 3: 10% to 1\.1\.0\n(?s:.*)Rolled back: ",
    r"Configuration updated!\n(?s:.*)Meanwhile .* 0 of \d+ failed\n",
]


ELSEWHERE = {
    "CONSUL_HTTP_ADDR": "consul.example:8501",
    "CONSUL_HTTP_SSL": "true",
    "http_proxy": "http://127.0.0.1:1",
}
"""Variables for the user's other commands, which the demo must ignore."""


@contextmanager
def demo(tmp_path: Path, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    """A running demo. If it outlives the block, it is ended as by a user, with its agents."""
    binary = os.environ.get("ACCEPTANCE_AGENT") == "consul" and processes.consul_binary()
    shell = {k: v for k, v in os.environ.items() if not k.startswith(("CONSUL_", "LICTOR_"))}
    process = subprocess.Popen(
        [
            *processes.lictor_command(),
            "demo",
            *arguments,
            *([f"-agent-binary={binary}"] if binary else []),
        ],
        env={**shell, **ELSEWHERE, "PYTHONSAFEPATH": "1", "TMPDIR": str(tmp_path)},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    with process:
        try:
            yield process
        finally:
            process.terminate()
            try:
                process.wait(timeout=20)
            finally:
                process.kill()
    assert_nothing_is_left(tmp_path)


def children_with(text: str) -> list[int]:
    """Ids of the processes whose command line mentions ``text``."""
    found = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            line = path.read_text()
        except OSError:
            continue  # ended meanwhile
        if text in line:
            found.append(int(path.parent.name))
    return found


def read_until(process: subprocess.Popen[str], phrase: str) -> str:
    """The demo's output up to the line with ``phrase``."""
    assert process.stdout is not None
    output = ""
    for line in process.stdout:
        output += line
        if phrase in line:
            return output
    raise AssertionError(output)


def assert_nothing_is_left(tmp_path: Path) -> None:
    assert list(tmp_path.iterdir()) == []
    wait_for("all ended", lambda: not children_with(str(tmp_path)))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("flags", "steps", "seconds"),
    [
        pytest.param(["-mesh=false"], STEPS, 100, id="registry", marks=pytest.mark.release),
        pytest.param([], MESH_STEPS, 400, id="mesh"),
    ],
)
def test_the_tour_runs_through_and_ends_with_0(tmp_path, flags, steps, seconds):
    with demo(tmp_path, "-tour", *flags) as process:
        output, _ = process.communicate(timeout=seconds)
    assert process.returncode == 0, output
    for step in steps:
        assert re.search(step, output), output
    assert "Traceback" not in output
    assert "--drain-time-s" not in output


@pytest.mark.slow
@pytest.mark.parametrize(
    "number", [signal.SIGINT, pytest.param(signal.SIGTERM, marks=pytest.mark.release)]
)
def test_a_signal_ends_everything_it_started(tmp_path, number):
    with demo(tmp_path) as process:
        output = read_until(process, "server-3")
        for _ in attempts("three servers"):
            if len(children_with(str(tmp_path))) == 3:
                break
        process.send_signal(number)
        rest, _ = process.communicate(timeout=30)
    assert process.returncode == 0, output + rest
    assert "Traceback" not in rest


@pytest.mark.release
@pytest.mark.slow
def test_after_the_tour_a_server_that_the_user_kills_comes_back(tmp_path):
    with demo(tmp_path, "-mesh=false") as process:
        output = read_until(process, "Ctrl-C stops everything")
        assert "$ unset CONSUL_HTTP_ADDR CONSUL_HTTP_SSL\n" in output
        kill = re.findall(r"kill -9 (\d+) ", output)[-1]
        assert int(kill) in children_with(str(tmp_path))
        os.kill(int(kill), signal.SIGKILL)
        output += read_until(process, "restarted as process")
        assert len(children_with(str(tmp_path))) == 5, output
        process.send_signal(signal.SIGINT)
        rest, _ = process.communicate(timeout=30)
    assert process.returncode == 0, output + rest


@pytest.mark.slow
def test_an_agent_that_cannot_run_ends_the_demo_with_its_log(tmp_path):
    with demo(tmp_path, "-agent-binary=/bin/false") as process:
        output, _ = process.communicate(timeout=30)
    assert process.returncode == 1
    assert "exited unexpectedly (exit code 1)" in output
    assert "Traceback" not in output
