"""From bare Debian hosts to a secured cluster, through reboots, an upgrade, and back.

    PYTHONPATH=tests python -m soak.hosts

It needs root. The first run takes minutes longer, to fetch three versions of Debian.
Each host's journal is saved in build/hosts.
"""

import argparse
import re
import signal
from pathlib import Path

from support.processes import REPOSITORY

from . import archive, debian, maintenance, manual, privacy
from .network import Network, announce
from .packages import Packages
from .workload import CALLERS, Workload

JOURNALS = REPOSITORY / "build/hosts"
MOST_EXPOSURE = 5.0
"""Below this score, systemd-analyze rates a unit as OK."""


def report_security(host):
    for file in host.run("cd /etc/systemd/system && ls lictor*.service").split():
        report = host.run(f"systemd-analyze security {file.replace('@', '@any')}")
        score = float(re.search(r"Overall exposure level.*: ([\d.]+)", report)[1])
        print(f"systemd-analyze security {file}: {score}")
        assert score < MOST_EXPOSURE, report


def save_journals(network):
    JOURNALS.mkdir(parents=True, exist_ok=True)
    for name, host in network.hosts.items():
        (JOURNALS / f"{name}.log").write_text(host.attempt("journalctl -o short-unix").stdout)


def check_privacy(network):
    for name, host in network.hosts.items():
        announce(f"Looking for tokens on {name} without privileges")
        privacy.check_tokens_are_unreadable(host)
        if CALLERS.get(name) == "-envoy":
            privacy.check_envoy_admin_api_is_private(host)
            assert "Cannot watch Envoy" not in host.run("journalctl -u 'lictor-run@*'")
        privacy.check_restart(host)
        host.until(manual.GOAL)


def journey(network, packages, protocol):
    announce("Following the tutorial")
    for name in ("s1", "s2", "s3", "app"):
        network.boot(name).copy(packages.deb())
    for name in ("s1", "app"):
        privacy.make_open_folders(network.hosts[name])
    manual.follow_tutorial(network)
    report_security(network.hosts["app"])

    announce("Starting the workload")
    workload = Workload(network.hosts)
    workload.start(protocol)
    maintenance.reboot_each(workload)
    maintenance.upgrade(workload, packages)
    maintenance.go_back(workload)
    workload.check_writes(maintenance.servers(workload))
    workload.check_calls()
    check_privacy(network)  # the writers, which use the port, have stopped

    archive.join_after_refusals(network, packages.archive)
    for host in network.hosts.values():
        host.run("! compgen -c python")
        host.run("! journalctl | grep -A30 Traceback")
    announce("Passed")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--packages", type=Path, help="a folder that keeps them for the next run")
    parser.add_argument(
        "--protocol", choices=("http", "tcp"), default="http", help="of the service"
    )
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    for version in debian.SUITES:
        debian.root_of(version)
    with Network() as network:
        announce("Building the packages")
        packages = Packages(options.packages or network.folder)
        packages.build()
        try:
            journey(network, packages, options.protocol)
        finally:
            save_journals(network)


if __name__ == "__main__":
    main()
