"""The playbook and the cloud-init file of the manual, with the real Ansible and cloud-init.

    PYTHONPATH=tests python -m soak.hosts.automation

It needs root. cloud-init reads its user data from a folder, and runs after the boot.
"""

import argparse
import hashlib
import json
import re
import signal
import subprocess
import sys
from pathlib import Path

from support import markdown
from support.processes import peers

from .manual import GOAL
from .network import Network, announce
from .packages import Packages

PAGE = markdown.ROOT / "docs/guides/automation.md"
ANSIBLE_VERSION = "2.19.15"
ANSIBLE = peers() / f"ansible-{ANSIBLE_VERSION}"
PACKAGES = ("python3-apt", "cloud-init")
SETTINGS = """
[defaults]
home = .ansible
interpreter_python = /usr/bin/python3
[ssh_connection]
ssh_executable = ssh-without-options
transfer_method = piped
pipelining = true
"""
STARTED = "systemctl show -p InvocationID lictor"


def fetch_ansible():
    if not (ANSIBLE / "bin/ansible-playbook").exists():
        pip = [sys.executable, "-m", "pip", "install", "-q", "--no-compile", "--target", ANSIBLE]
        subprocess.run([*pip, f"ansible-core=={ANSIBLE_VERSION}"], check=True)


def write_files(folder, deb):
    for language in ("ini", "hcl", "yaml"):
        for _, text in markdown.blocks(PAGE, language):
            (folder / re.match(r"# ?(\S+)", text)[1]).write_text(text)
    edit(folder / "inventory.ini", "s3\n", "")
    (folder / "lictor.deb").symlink_to(deb.resolve())
    (folder / "ansible.cfg").write_text(SETTINGS)
    (folder / "bin/ssh-without-options").write_text('#!/bin/bash\nexec ssh "${@: -2}"\n')
    (folder / "bin/ssh-without-options").chmod(0o755)


def edit(file, old, new):
    assert old in file.read_text()
    file.write_text(file.read_text().replace(old, new))


def play(network, flags=""):
    """Run the playbook, and return the number of changed tasks on each host."""
    announce(f"Running the playbook {flags}")
    ansible = f"LC_ALL=C.UTF-8 PYTHONPATH={ANSIBLE} {sys.executable} -m ansible playbook"
    command = f"{ansible} -i inventory.ini lictor.yml {flags} | tee playbook.log"
    result = network.attempt(command, timeout=1200)
    print(result.stdout, flush=True)
    assert result.returncode == 0
    return [int(count) for count in re.findall(r" changed=(\d+)", result.stdout)]


def check_playbook(network):
    s1, _, app = hosts = [network.boot(name, packages=PACKAGES) for name in ("s1", "s2", "app")]

    def records():
        lists = ("acl token list", "acl policy list", "acl role list", "host invitations")
        return [s1.run(f"lictor {each} -format=json") for each in lists]

    assert all(play(network, "-e new_cluster=true"))
    app.run(GOAL)
    assert "s2" in s1.run("lictor operator raft list-peers")
    before, started = records(), {host.run(STARTED) for host in hosts}
    assert play(network, "-e new_cluster=true") == [0, 0, 0]
    assert (records(), {host.run(STARTED) for host in hosts}) == (before, started)

    put = "lictor kv put -token-file=web.token web/a 1"
    assert "Permission denied" in app.attempt(put).stdout
    edit(network.folder / "access.hcl", '"read"', '"write"')
    edit(network.folder / "site.hcl", "info", "warn")
    assert all(play(network))
    assert started.isdisjoint(host.run(STARTED) for host in hosts)
    app.until(put)


def check_cloud_init(network, deb):
    announce("Running cloud-init")
    s1, host = network.hosts["s1"], network.boot("web-1", packages=PACKAGES)
    s1.run("systemd-run busybox httpd -f -p 8080 -h /var/cache")
    file, seed = network.folder / "cloud-config", "/var/lib/cloud/seed/nocloud"
    edit(file, "PACKAGE_URL", f"http://{s1.address}:8080/lictor.deb")
    edit(file, "SHA256", hashlib.sha256(deb.read_bytes()).hexdigest())
    edit(file, "INVITATION", s1.run("lictor host invite -name-prefix=web- 2>/dev/null"))
    settings = {
        "datasource_list": ["NoCloud"],  # so that it looks for no metadata service
        "network": {"config": "disabled"},
        "cloud_init_modules": ["write-files"],
        "cloud_config_modules": ["runcmd"],
        "cloud_final_modules": ["scripts-user"],
    }
    host.write("/etc/cloud/cloud.cfg.d/99-test.cfg", json.dumps(settings))
    host.run(f"mkdir -p {seed} && echo 'instance-id: web-1' > {seed}/meta-data")
    host.write(f"{seed}/user-data", file.read_text())
    print(host.run(f"cloud-init schema --config-file {seed}/user-data"))
    for stage in ("init --local", "init", "modules --mode=config", "modules --mode=final"):
        print(host.run(f"cloud-init {stage}"))
    host.run(f"{GOAL} && test ! -e /run/lictor.invitation")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--packages", type=Path, help="a folder that keeps them for the next run")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    fetch_ansible()
    with Network() as network:
        deb = Packages(options.packages or network.folder).built_deb()
        write_files(network.folder, deb)
        check_playbook(network)
        check_cloud_init(network, deb)
    announce("Passed")


if __name__ == "__main__":
    main()
