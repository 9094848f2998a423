"""The dry runs in the guides to the syncs print what the pages show."""

import os
import subprocess
from contextlib import closing

import pytest
from support.fake_docker import FakeDocker, container
from support.fake_kubernetes import FakeKubernetes
from support.kubernetes_objects import endpoint_slice, service, write_kubeconfig
from support.markdown import ROOT, blocks
from support.shell_path import path_with_programs

pytestmark = pytest.mark.slow


@pytest.fixture
def dry_run(make_agent, tmp_path):
    """Runs the dry run of a guide, with the home folder ``tmp_path``, and checks its output."""

    def run(guide, **variables):
        (command,) = (text for _, text in blocks(ROOT / guide, "sh") if "-dry-run" in text)
        ((_, expected),) = blocks(ROOT / guide, "text")
        agent = make_agent()
        agent.start()
        variables |= {"HOME": str(tmp_path), "PATH": path_with_programs(tmp_path)}
        env = os.environ | variables | {"CONSUL_HTTP_ADDR": agent.address}
        output = subprocess.check_output(["bash", "-c", command], env=env, text=True, timeout=60)
        assert output == expected.replace("192.0.2.10", agent.host)

    return run


def test_kubernetes(dry_run, tmp_path):
    (tmp_path / ".kube").mkdir()
    with closing(FakeKubernetes()) as kubernetes:
        kubernetes.put(service("web"), endpoint_slice("web", "10.0.0.1"))
        write_kubeconfig(tmp_path / ".kube/config", kubernetes.url, "token")
        dry_run("docs/guides/kubernetes-sync.md")


def test_docker(dry_run):
    with closing(FakeDocker()) as engine:
        engine.put(container("shop-web-1", {"service": "web"}))
        dry_run("docs/guides/docker.md", DOCKER_HOST=engine.url)
