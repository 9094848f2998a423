"""Installed outside the checkout, from a wheel or a git URL, ``init`` and the demo work."""

import shlex
import shutil
import sys

import pytest
from support.hosts import hosts
from support.markdown import ROOT, blocks
from support.processes import Agent
from support.wheels import Environment, call


@pytest.fixture
def source(tmp_path):
    """A repository with the files of the checkout's last commit."""
    source = tmp_path / "source"
    # A repository of its own: pip's partial clone of a shallow one starts fetches without end.
    call("git", "clone", "--quiet", ROOT, source)
    shutil.rmtree(source / ".git")
    git = ("git", "-C", source, "-c", "user.name=test", "-c", "user.email=test@example.com")
    for words in (("init",), ("add", "--all"), ("commit", "--message=source")):
        call(*git, *words)
    return source


def test_an_installed_agent_stores_a_key_and_serves_the_ui(tmp_path, source):
    """pip builds the wheel from a git URL. The libraries are those of the checkout."""
    environment = Environment(tmp_path / "venv")
    environment.install("--no-build-isolation", f"git+{source.as_uri()}")
    shutil.rmtree(source)
    location = environment.run("-c", "import lictor; print(lictor.__file__)")
    assert location.startswith(str(environment.packages))

    lictor = ["env", "-u", "PYTHONPATH", str(environment.folder / "bin/lictor")]
    agent = Agent("installed", lictor, tmp_path / "agent", ["-ui"])
    agent.start(seconds=180)  # it compiles its modules
    try:
        call(*lictor, "kv", "put", f"-http-addr={agent.address}", "a", "1")
        assert agent.get("/v1/kv/a?raw") == 1
        assert agent.request("GET", "/ui/").status == 200
    finally:
        agent.kill()


@pytest.mark.release
@pytest.mark.needs_iproute2
@pytest.mark.needs_root
@pytest.mark.parametrize("origin", ["wheel", "git"])
def test_init_and_the_demo_work(tmp_path, source, origin):
    """pip chooses the libraries, as for a user."""
    venv = tmp_path / "venv"
    call(sys.executable, "-m", "venv", venv)
    pip, requirement = venv / "bin/pip", f"git+{source.as_uri()}"
    if origin == "wheel":
        call(pip, "wheel", "--no-deps", "--wheel-dir", tmp_path, source)
        (requirement,) = tmp_path.glob("*.whl")
    call(pip, "install", requirement)
    source.rename(tmp_path / "gone")

    ((_, on_one_machine),) = blocks(ROOT / "docs/tutorials/init.md", "sh")
    with hosts({}) as shell:
        shell.check(f"export PATH={shlex.quote(str(venv / 'bin'))}:$PATH")
        assert shell.check("python -c 'import lictor; print(lictor.__file__)'").startswith(
            str(venv)
        )
        shell.check(f"set -e\n{on_one_machine}")
        shell.close()
        shell.check("lictor demo -tour")
