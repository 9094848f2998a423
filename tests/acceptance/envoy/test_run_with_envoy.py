"""``lictor run`` is Envoy's parent itself."""

import os
import re
import signal
import stat
from pathlib import Path

import psutil
import pytest
from support.envoy import xds_agent
from support.polling import wait_for
from support.processes import free_port
from support.runs import Runs

pytestmark = [pytest.mark.needs_envoy, pytest.mark.needs_linux, pytest.mark.no_fork]


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    agent = xds_agent(tmp_path_factory.mktemp("agent"))
    yield agent
    agent.kill()


@pytest.mark.parametrize("killed", ["run", "envoy"])
def test_they_end_together_and_the_program_has_none_of_envoys_files(agent, tmp_path, killed):
    flags = "-name=job", "-envoy", f"-upstream=db:{free_port()}", "-token=hush"
    program = "sh", "-c", "ls /proc/$$/fd; echo up; exec sleep 600"
    with Runs(tmp_path, {"CONSUL_HTTP_ADDR": agent.address}) as runs:
        run = runs.start(*flags, "-wait-for-upstreams=false", "--", *program)
        run.until("the program", lambda: run.output.endswith("up\n"))
        assert run.output.split() == ["0", "1", "2", "up"]
        names = {pid: Path(f"/proc/{pid}/exe").readlink().name for pid in run.pids()}
        assert [pid for pid, name in names.items() if "python" in name] == [run.process.pid]
        (envoy,) = (pid for pid, name in names.items() if name == "envoy")
        assert b"hush" not in Path(f"/proc/{envoy}/environ").read_bytes()
        admin = Path(re.search(r"/\S+/admin\.sock", run.log)[0])
        modes = [stat.S_IMODE(each.stat().st_mode) for each in (admin.parent, admin)]
        assert modes == [0o700, 0o600]
        sockets = psutil.Process(envoy).net_connections("tcp")
        assert len([each for each in sockets if each.status == "LISTEN"]) == 1, "only the upstream"
        os.kill(envoy if killed == "envoy" else run.process.pid, signal.SIGKILL)
        assert run.wait() == (1 if killed == "envoy" else -signal.SIGKILL)
        run.until_gone()
        wait_for("the removal of the admin socket", lambda: not admin.parent.exists())


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_an_envoy_that_hangs_before_it_tells_its_version_ends_with_the_run(agent, tmp_path, number):
    (binary := tmp_path / "envoy").write_text("#!/bin/sh\ntouch asked\nexec sleep 600\n")
    binary.chmod(0o755)
    flags = "-name=job", "-envoy", f"-envoy-binary={binary}", f"-upstream=db:{free_port()}"
    with Runs(tmp_path, {"CONSUL_HTTP_ADDR": agent.address}) as runs:
        run = runs.start(*flags, "--", "true")
        run.until("the question", (run.directory / "asked").exists)
        run.process.send_signal(number)
        run.until_gone()
