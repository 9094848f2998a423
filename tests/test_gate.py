"""The gate itself: every test runs once, agent processes stay in their pass, and it can fail."""

import itertools
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from support import processes, requirements, simulated_cluster

MARKERS = ("slow", "acceptance", "alone", "release", "story", "needs_consul", "needs_linux")
FOLDERS = ("dns", "simulated", "acceptance")
CONFTEST = """
pytest_plugins = ["support.passes", "support.cpu_times"]

def pytest_runtest_call(item):
    with open("ran", "a") as ran:
        ran.write(item.name + "\\n")
"""


class Checkout:
    """The real ``gate.sh`` and its plugins, with made-up tests, and linters that find nothing."""

    def __init__(self, root):
        self.root = root
        tests = Path(__file__).parent
        options = "--import-mode=importlib --disable-plugin-autoload -p xdist -p timeout"
        self.write("pytest.ini", f"[pytest]\npythonpath = '{tests}'\naddopts = {options}\n")
        self.write("tests/conftest.py", CONFTEST)
        shutil.copy(tests / "gate.sh", root / "tests")
        self.script("bin/pytest", f'exec "{sys.executable}" -m pytest "$@"')
        for name in ("ruff", "mypy", "lint-imports"):
            self.script(f"bin/{name}", "true")
        for name in ("acceptance/get_peers.sh", "registry/ui/lint.sh"):
            self.script(f"tests/{name}", "true")

    def write(self, name, text):
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text)

    def script(self, name, command):
        self.write(name, f"#!/bin/sh\n{command}\n")
        (self.root / name).chmod(0o755)

    def run(self, *arguments, status=0):
        """The output of the gate, and the names of the tests that it ran."""
        self.write("ran", "")
        # At the lowest priority, a pass would wait for the tests that run beside this one.
        self.script("bin/nice", 'shift 2; exec "$@"')
        self.script("bin/nproc", "echo 1")
        command = [self.root / "tests/gate.sh", "bin", *arguments]
        environment = {"PATH": f"{self.root / 'bin'}:{os.environ['PATH']}"}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout, (self.root / "ran").read_text().split()


@pytest.mark.slow
def test_the_two_commands_run_every_test_exactly_once(tmp_path):
    checkout, cases = Checkout(tmp_path), {}
    for folder, size in itertools.product(FOLDERS, range(len(MARKERS) + 1)):
        lines = ["import pytest"]
        for markers in itertools.combinations(MARKERS, size):
            name = "_".join(["test", folder, *markers])
            cases[name] = {folder, *markers}
            lines += [*(f"@pytest.mark.{each}" for each in markers), f"def {name}(): pass"]
        checkout.write(f"tests/{folder}/test_{size}.py", "\n".join(lines))

    _, quick = checkout.run("test")
    _, long = checkout.run("test-long")
    cases = {name: traits for name, traits in cases.items() if "release" not in traits}
    assert sorted(quick + long) == sorted(cases)
    allowed = {"dns", "story", "needs_linux"}
    assert set(quick) == {name for name, traits in cases.items() if traits <= allowed}
    _, group = checkout.run("test-long", "consul")
    assert set(group) == {name for name, traits in cases.items() if "needs_consul" in traits}


@pytest.mark.slow
def test_the_last_lines_name_every_failure(tmp_path):
    checkout = Checkout(tmp_path)
    checkout.script("bin/mypy", "false")
    checkout.write("tests/test_broken.py", "import no_such_module")
    checkout.write("tests/test_wrong.py", "def test_sum(): assert 1 + 1 == 3")
    output, _ = checkout.run("test", status=1)
    summary = output.partition("Summary")[2]
    for name in ("types", "tests/test_broken.py", "tests/test_wrong.py::test_sum"):
        assert name in summary


@pytest.mark.slow
def test_long_files_start_first_and_each_is_charged_with_its_children(tmp_path):
    checkout = Checkout(tmp_path)
    busy = [sys.executable, "-c", "import time\nwhile time.process_time() < 0.6: pass"]
    checkout.write("tests/test_busy.py", f"import subprocess\ndef test(): subprocess.run({busy})")
    checkout.write("tests/test_idle.py", "def test(): pass")
    checkout.write("tests/test_long.py", "def test_long(): pass")
    checkout.write("tests/durations.json", '{"quick": {"tests/test_long.py": 9}}')
    output, ran = checkout.run("test")
    assert ran[0] == "test_long"
    cpu = {name: float(s) for s, name in re.findall(r"([\d.]+) s CPU .*test_(\w+).py", output)}
    assert cpu["idle"] < 0.5 <= cpu["busy"]


def test_the_seed_of_a_run_reaches_the_simulated_cluster(monkeypatch):
    async def draw(cluster):
        return cluster.world.host("a").runtime.rng.random()

    def drawn_with(seed):
        monkeypatch.setattr(simulated_cluster, "SEED", seed)
        return simulated_cluster.simulate(draw)

    assert drawn_with(7) == drawn_with(7) != drawn_with(0)


def test_a_test_without_the_marker_cannot_start_an_agent(tmp_path):
    agent = processes.lictor(tmp_path)
    try:
        with pytest.raises(pytest.fail.Exception, match="needs the marker `acceptance`"):
            agent.launch()
    finally:
        agent.kill()


@pytest.mark.parametrize(
    ("is_program", "strict", "outcome"),
    [(True, "", pytest.skip), (True, "1", pytest.fail), (False, "1", pytest.skip)],
)
def test_ci_fails_for_a_missing_program_and_skips_for_a_privilege(
    request, monkeypatch, is_program, strict, outcome
):
    unmet = requirements.Requirement(lambda: False, "get it", is_program)
    monkeypatch.setitem(requirements.REQUIREMENTS, "jq", unmet)
    monkeypatch.setenv("LICTOR_REQUIRE_PROGRAMS", strict)
    requirements.enforce(request.node)  # not marked yet
    request.applymarker("needs_jq")
    with pytest.raises(
        (pytest.skip.Exception, pytest.fail.Exception), match="jq: get it"
    ) as raised:
        requirements.enforce(request.node)
    assert raised.type is outcome.Exception
