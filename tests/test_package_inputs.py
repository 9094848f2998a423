"""The package's lock files, and the libraries that remain in the package and the image."""

import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from support.markdown import ROOT

BUILDER = ROOT / "deploy/package"
LOAD = """
import boto3, kubernetes, pygments, rich.console, sys
assert all(module.__file__.startswith(sys.argv[1]) for module in (boto3, kubernetes, pygments))
try:
    kubernetes.client.AppsV1Api
except ImportError:
    rich.console.Console(stderr=True).print_exception()
for group in sys.argv[2:]:
    getattr(kubernetes.client, group)
session = boto3.Session("id", "secret", region_name="eu-west-1")
for service in session.get_available_services():
    session.client(service)
    print(service)
"""


def pins(path):
    found = re.findall(r"^([\w.-]+)==(\S+)", path.read_text(), re.MULTILINE)
    return {re.sub("[_.]", "-", name.lower()): version for name, version in found}


def prepare(site):
    command = [sys.executable, BUILDER / "libraries.py", site]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_the_wheels_are_the_locked_versions_of_all_requirements():
    wheels = pins(BUILDER / "wheels.lock")
    assert wheels.items() <= pins(ROOT / "requirements.lock").items(), "run `make lock`"
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = [project["optional-dependencies"][name] for name in ("aws", "docker", "envoy", "k8s")]
    lines = sum(extras, project["dependencies"] + project["optional-dependencies"]["tracing"])
    for requirement in map(Requirement, lines):
        linux = {"sys_platform": "linux", "platform_machine": "x86_64"}
        if not requirement.marker or requirement.marker.evaluate(linux):
            assert requirement.specifier.contains(wheels[requirement.name], prereleases=True)


def test_every_download_has_a_checksum():
    lines = [line for path in BUILDER.glob("*.lock") for line in path.read_text().splitlines()]
    pinned = [line for line in lines if not line.startswith("#")]
    assert len(pinned) > 70
    assert [line for line in pinned if not re.search(r"sha256[:=][0-9a-f]{64}\b", line)] == []


def test_another_envoy_is_refused(tmp_path):
    (tmp_path / "envoy/_bin").mkdir(parents=True)
    (tmp_path / "envoy/_bin/envoy").write_text("another build")
    result = prepare(tmp_path)
    assert result.returncode == 1
    assert "SHA-256" in result.stderr


@pytest.mark.slow
@pytest.mark.needs_envoy
def test_the_trimmed_libraries_have_what_the_source_names(tmp_path):
    installed = Path(sysconfig.get_path("purelib"))
    for name in ("boto3", "botocore", "kubernetes", "pygments"):
        shutil.copytree(installed / name, tmp_path / name, ignore=shutil.ignore_patterns("*.pyc"))
    (tmp_path / "envoy/_bin").mkdir(parents=True)
    (tmp_path / "envoy/_bin/envoy").symlink_to(installed / "envoy/_bin/envoy")
    result = prepare(tmp_path)
    assert result.returncode == 0, result.stderr
    assert sum(path.stat().st_size for path in tmp_path.glob("[bk]*/**/*")) < 20e6

    users = ("src/lictor/sync/api.py", "registry/cluster/cloud_join.py")
    source = "".join((ROOT / name).read_text() for name in users)
    groups = set(re.findall(r"\b[A-Z]\w*V\d\w*Api\b", source))
    assert "CoreV1Api" in groups
    command = [sys.executable, "-Pc", LOAD, tmp_path, *groups]
    environment = os.environ | {"PYTHONPATH": str(tmp_path)}
    services = subprocess.check_output(command, env=environment, text=True).split()
    source += "".join(
        (tmp_path / f"botocore/{name}.py").read_text() for name in ("credentials", "tokens")
    )
    used = re.findall(r"""(?:_client|_creator)\(\s*(?:self._session, )?['"]([\w-]+)""", source)
    assert sorted(set(used)) == services
