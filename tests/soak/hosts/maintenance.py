"""Reboots and changes of version, one host at a time, under the workload."""

import json

from support.polling import attempts

from lictor import __version__

from . import manual
from .network import SECONDS, announce
from .packages import FORMAT_VERSION, NEXT_FORMAT, NEXT_VERSION

DOWNTIME = 12
"""Seconds that a rebooting host is off: enough for gossip to find it dead."""
REPLACE_PROXIES = """
set -e
systemctl reload 'lictor-sidecar@*' 'lictor-node-proxy*'
systemctl restart 'lictor-run@*'
"""


def settle(workload):
    """Wait as a careful operator does before the next host, and return the servers' state."""
    workload.wait_for_traffic()
    for _ in attempts("three healthy voters", seconds=SECONDS, interval=1):
        state = json.loads(workload.operator.run("lictor operator autopilot state -format=json"))
        if state["Healthy"] and state["FailureTolerance"] == 1:
            break
    return state


def servers(workload):
    """The followers, and then the leader."""
    listed = sorted(settle(workload)["Servers"].values(), key=lambda it: it["Status"] == "leader")
    return [workload.hosts[each["Name"]] for each in listed]


def reboot_each(workload):
    for host in (*servers(workload), workload.hosts["app"]):
        announce(f"Rebooting {host.name}")
        host.reboot(DOWNTIME)
        settle(workload)
        host.run(manual.GOAL)


def upgrade(workload, packages):
    hosts = [*servers(workload), workload.hosts["app"]]
    for host in hosts:
        host.copy(packages.deb(NEXT_VERSION))
    change_version(workload, hosts, "VERSION", NEXT_VERSION)
    check_format(workload.operator, supported=NEXT_FORMAT)


def go_back(workload):
    change_version(workload, [workload.hosts["app"], *servers(workload)], "FORMER", __version__)
    check_format(workload.operator, supported=FORMAT_VERSION)


def change_version(workload, hosts, placeholder, version):
    for host in hosts:
        for command in manual.commands_for_each_host(placeholder, version):
            announce(f"{host.name}: {command}")
            host.run(command, input="y\n")
        settle(workload)
    for host in hosts:
        announce(f"Replacing the proxies of {host.name}")
        host.run(REPLACE_PROXIES)
        workload.wait_for_traffic()
    for host in hosts:  # a replaced proxy drains first
        running = "readlink /proc/[0-9]*/exe | grep -o '^/opt/lictor/versions/[^-]*' | sort -u"
        host.until(f'test "$({running})" = /opt/lictor/versions/{version}')


def check_format(operator, *, supported):
    state = json.loads(operator.run("lictor operator format -format=json"))
    assert (state["Format"], state["Supported"], state["Hold"]) == (FORMAT_VERSION, supported, True)
