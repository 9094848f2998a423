"""The Debian package's scripts under the real dpkg, and the archive of ``make package``."""

import os
import shutil
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
import trustme
from support.processes import REPOSITORY, Agent
from support.wheels import call

pytestmark = [pytest.mark.needs_dpkg, pytest.mark.no_fork]

BUILDER = REPOSITORY / "deploy/package"
LAY_OUT = """
import pathlib, runpy, sys
sys.path.insert(0, sys.argv[1])
runpy.run_path(sys.argv[1] + "/__main__.py")["lay_out_deb"](*map(pathlib.Path, sys.argv[2:]))
"""
LATE_IMPORT = '#!/bin/sh\necho started; read -r line; cat "${0%/*}/module"\n'


def small_deb(folder, version):
    """The real launcher and scripts. Its "Python" prints the version once its input ends."""
    tree, root = folder / f"tree{version}", folder / f"deb{version}"
    for name in ("bin", "libexec", "share"):
        (tree / name).mkdir(parents=True)
    shutil.copy(BUILDER / "files/lictor", tree / "bin")
    (tree / "LICENSE").touch()
    (tree / "libexec/module").write_text(version)
    (tree / "libexec/python").write_text(LATE_IMPORT)
    (tree / "libexec/python").chmod(0o755)
    call(sys.executable, "-c", LAY_OUT, BUILDER, tree, root, umask=0o022)
    call("sed", "-i", f"s/^Version.*/Version: {version}/; /^Depends/d", root / "DEBIAN/control")
    call("dpkg-deb", "--build", root, folder / f"{version}.deb")
    return folder / f"{version}.deb"


def test_a_process_keeps_its_files_whatever_dpkg_does(tmp_path):
    root = tmp_path / "root"
    home, at_boot = root / "opt/lictor", root / "etc/tmpfiles.d/lictor-old-versions.conf"
    others = [root / "var/lib/lictor", root / "etc/lictor", home / "a-virtual-environment"]
    for folder in (root / "var/lib/dpkg", *others):
        folder.mkdir(parents=True)
    old, new = small_deb(tmp_path, "1"), small_deb(tmp_path, "2")

    printed = []

    def dpkg(*words):
        """Returns the versions that have a folder afterwards."""
        force = "--force-script-chrootless,not-root,bad-path,unsafe-io,architecture"
        printed.append(call("dpkg", f"--root={root}", f"--log={tmp_path}/log", force, *words))
        return sorted(path.read_text() for path in home.glob("versions/*/libexec/module"))

    @contextmanager
    def running(version):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen([home / "current/bin/lictor"], text=True, **pipes) as process:
            assert process.stdout.readline() == "started\n"
            yield
            assert process.communicate(timeout=60)[0] == version

    assert dpkg("--install", old) == ["1"]
    first = (home / "current").resolve().relative_to(root)
    with running("1"):
        assert dpkg("--install", new) == ["1", "2"]
        assert at_boot.read_text().splitlines()[1:] == [f"R! /{first}"]
    with running("2"):
        assert dpkg("--install", new) == ["2", "2"]
        assert dpkg("--install", old) == ["1", "2"]
    (root / "etc/systemd/system").mkdir(parents=True)
    (root / "etc/systemd/system/lictor.service").touch()
    with running("1"):
        assert dpkg("--remove", "lictor") == ["1"]
    assert "lictor install -uninstall" in printed[-1]
    assert dpkg("--purge", "lictor") == []
    assert f"{root}/etc/lictor {root}/var/lib/lictor" in printed[-1]
    assert (list(home.iterdir()), at_boot.exists()) == (others[2:], False)
    assert all(map(Path.exists, others))


@pytest.fixture(scope="module")
def archive(tmp_path_factory):
    """The unpacked archive, in a folder whose name has a space."""
    folder = tmp_path_factory.mktemp("package") / "any folder"
    call(sys.executable, BUILDER, "--fast", "--only=archive", f"--output={folder}")
    call("tar", "-xf", *folder.glob("*.tar.gz"), "--strip-components=1", cwd=folder)
    yield folder
    shutil.rmtree(folder)


@pytest.mark.release
@pytest.mark.needs_micromamba
def test_the_archive_passes_the_environment_on_and_ignores_it(archive, tmp_path, request):
    agent = Agent("packaged", [str(archive / "bin/lictor")], tmp_path)
    request.addfinalizer(agent.kill)
    agent.start()
    given = {"PYTHONHOME": "/nowhere", "PYTHONPATH": "/nowhere", "a.b": "1", "LANG": "C.UTF-8"}
    run = ("run", f"-http-addr={agent.address}", "-name=job", "--", shutil.which("env"))
    output = call(archive / "bin/lictor", *run, env=given)
    seen = dict(line.split("=", 1) for line in output.splitlines())
    assert seen.items() >= given.items()
    added = {name for name in seen.keys() - given.keys() if not name.startswith("LICTOR_")}
    assert added <= {"PWD", "SHLVL"}


@pytest.mark.release
@pytest.mark.needs_micromamba
@pytest.mark.needs_root
@pytest.mark.parametrize("bundle", ["ssl/certs/ca-certificates.crt", "pki/tls/certs/ca-bundle.crt"])
def test_the_archive_trusts_the_authorities_of_the_system(archive, tmp_path, bundle):
    (tmp_path / bundle).parent.mkdir(parents=True)
    trustme.CA().cert_pem.write_to_path(tmp_path / bundle)
    own_etc = ("unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc && exec "$@"', tmp_path)
    count = "import ssl; print(len(ssl.create_default_context().get_ca_certs()))"
    command = (*own_etc, archive / "libexec/python", "-c", count)
    assert call(*command, env={}) == "1\n"
    assert call(*command, env={"SSL_CERT_FILE": os.devnull}) == "0\n"
