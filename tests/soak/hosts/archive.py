"""The archive on other versions of Debian, and what `lictor install` refuses there."""

import re

from .manual import GOAL
from .network import announce

ODD_FOLDER = "'/tmp/any földer'"
STATE = """
find / -xdev \\( -path /var/log -o -path /opt \\) -prune -o -type d -printf '%p %m %u %g\\n' \\
  -o -printf '%p %m %u %g %s %T@ %l\\n'
systemctl list-units --all --no-legend 'lictor*'
ip -brief address
"""


def run_from_any_folder(host, archive):
    """An agent and an Envoy sidecar, as a user without rights. Then move it for `install`."""
    host.copy(archive)
    host.run(f"mkdir {ODD_FOLDER} && tar -xzf {archive.name} -C {ODD_FOLDER} --strip-components=1")
    print(f"The archive unpacks to {host.run(f'du -s -BMB {ODD_FOLDER}').split()[0]}")
    lictor = f"setpriv --reuid=nobody env -C / {ODD_FOLDER}/bin/lictor"
    host.run(f"systemd-run --collect --unit=trial {lictor} agent -dev")
    host.until(f"{lictor} kv put trial/answer 42")
    job = "-name=job -envoy -upstream=db:9191 -wait-for-upstreams=false -env-prefix=trial/"
    assert "42" in host.run(f"{lictor} run {job} -- printenv ANSWER").splitlines()
    host.run("systemctl stop trial")
    host.run(f"cp -a {ODD_FOLDER} /opt/moved && rm -r {ODD_FOLDER}")
    host.run("ln -s /opt/moved/bin/lictor /usr/local/bin/lictor")


def refused(host, command, cause, invitation=""):
    """``command`` fails with a short message that names ``cause``, and changes nothing."""
    before = set(host.run(STATE).splitlines())
    result = host.attempt(command, input=invitation)
    print(f"$ {command}\n{result.stdout}", end="")
    assert result.returncode == 1
    assert re.search(f"Error.*{cause}", result.stdout, re.DOTALL), f"no word of {cause}"
    assert "Traceback" not in result.stdout
    assert not (changed := before ^ set(host.run(STATE).splitlines())), changed


def join_after_refusals(network, archive):
    operator = network.hosts["s1"]
    create, enroll = "lictor install -new-cluster", "lictor install -enroll-file=-"
    old, new = network.boot("old", 11), network.boot("new", 13)
    for host in (old, new):
        announce(f"The archive on Debian {host.run('cat /etc/debian_version')}")
        run_from_any_folder(host, archive)

    invitation = operator.run("lictor host invite 2>/dev/null")
    refused(old, f"cd / && sudo -u nobody {create}", "root")
    container = "unshare --pid --fork --mount-proc sh -c 'mount -t tmpfs tmpfs /run && %s'"
    refused(old, container % create, "systemd")
    old.run("systemd-run --collect --unit=squatter busybox httpd -f -p 8500")
    old.until("ss -lnt | grep :8500")
    refused(old, create, "8500")
    refused(old, enroll, "8500", invitation)
    old.run("systemctl stop squatter")
    old.run(enroll, input=invitation)  # the refusal has not used it up
    refused(new, enroll, "invitation.*used", invitation)
    assert not re.search(r"^new\b", operator.run("lictor host list"), re.MULTILINE)
    new.run(enroll, input=operator.run("lictor host invite 2>/dev/null"))
    for host in (old, new):
        host.run(GOAL)
        host.reboot()
        host.until(GOAL)

    new.run("lictor install -uninstall")
    refused(new, create, "/var/lib/lictor")
    new.run(f"lictor install && {GOAL}")
