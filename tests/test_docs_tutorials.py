"""The tutorials for one machine work word for word.

Each runs in one shell, as its reader would. The shell has a network and processes of its own, so
the default ports are free and nothing outlives it.
"""

import os
import subprocess
from contextlib import contextmanager

import pytest
from support.machines import how_to_isolate
from support.markdown import ROOT, blocks, matches, steps
from support.polling import attempts
from support.shell_path import path_with_programs

pytestmark = [
    pytest.mark.acceptance,
    pytest.mark.slow,
    pytest.mark.needs_curl,
    pytest.mark.needs_dig,
    pytest.mark.needs_iproute2,
    pytest.mark.needs_namespaces,
]


@contextmanager
def shell(directory, environment):
    """A function that runs a command in one lasting shell, and returns its output."""
    with subprocess.Popen(
        [*how_to_isolate(), "unshare", "--pid", "--fork", "--kill-child", "--mount-proc", "bash"],
        cwd=directory,
        env=environment,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:

        def run(command):
            process.stdin.write(f"{{ {command}\n}} < /dev/null > ../output 2>&1; echo done\n")
            process.stdin.flush()
            assert process.stdout.readline() == "done\n", command
            return (directory.parent / "output").read_text()

        try:
            assert run("ip link set lo up") == ""
            yield run
        finally:
            process.kill()


@pytest.mark.parametrize("name", ["discovery.md", "mesh.md"])
def test_a_tutorial_works_word_for_word(name, tmp_path):
    work = tmp_path / "work"
    work.mkdir()
    environment = {"PATH": f"{path_with_programs(tmp_path)}{os.pathsep}/usr/sbin"}
    with shell(work, environment) as run:
        for command in steps(ROOT / "docs" / "tutorials" / name, work):
            output = run(command.text)
            for _ in attempts(
                f"{name}:{command.line}: {command.output!r}", seconds=40.0, interval=0.3
            ):
                if matches(output, command.output):
                    break
                print(f"$ {command.text}\n{output}")
                assert command.output, "only a command with an output may be repeated"
                output = run(command.text)


def test_an_agent_resolves_on_port_53_of_the_host_and_of_the_docker_bridge(tmp_path):
    work = tmp_path / "work"
    work.mkdir()
    for line, text in blocks(ROOT / "docs/reference/dns-resolvers.md", "hcl"):
        (work / f"{line}.hcl").write_text(text)
    environment = {"PATH": f"{path_with_programs(tmp_path)}{os.pathsep}/usr/sbin"}
    with shell(work, environment) as run:
        assert run("ip address add 172.17.0.1/32 dev lo") == ""
        run("lictor agent -dev -config-dir=. > agent.log 2>&1 &")
        for address in ("127.0.0.1", "172.17.0.1"):
            for _ in attempts(f"an answer at {address}", seconds=40.0, interval=0.3):
                if run(f"dig @{address} +short consul.service.consul") == "127.0.0.1\n":
                    break
