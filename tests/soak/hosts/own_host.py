"""Root operates its own host, whose services need no secret, and no other user gains anything.

    PYTHONPATH=tests python -m soak.hosts.own_host

It needs root. It also tries names at boot, in an outage, and without systemd-resolved, and a closed
port at boot.
"""

import argparse
import json
import signal
import time
from pathlib import Path

from .closed_port import check_closed_port
from .network import Network, announce
from .packages import Packages

PACKAGES = ("nginx", "dnsmasq-base")
NGINX = """server {
  listen 80;
  location / { return 200 'from nginx'; }
  location /BSD { proxy_pass http://consul.service.consul:8080; }
}
"""
PROXIED = "curl -sfm 5 127.0.0.1/BSD | grep Regents"
SERVICE = """service {
  name = "%s"
  port = 80
  check { tcp = "127.0.0.1:80" interval = "1s" }
}
"""
FIND_NGINX = "curl -sm 5 nginx.service.consul | grep 'from nginx'"
CALL_WEB = "curl -sfIm 10 127.0.0.1:9191/BSD"
UNITS = {
    "web": "OPTIONS=-port=8080 -protocol=http\n"
    "COMMAND=busybox httpd -f -p 8080 -h /usr/share/common-licenses\n",
    "report": "OPTIONS=-upstream=web:9191\nCOMMAND=sleep 3600\n",
}
READ_TOKENS = (
    "perl -MIO::Socket::UNIX -e "
    """'print IO::Socket::UNIX->new("/run/lictor-control/socket.token")->getline'"""
)


def fails(host, command, cause):
    result = host.attempt(command)
    assert result.returncode != 0, f"{command}\n{result.stdout}"
    assert cause in result.stdout, f"{command}\n{result.stdout}"


def check_files(s1, app):
    announce("One file and one reload")
    s1.run("systemd-run busybox httpd -f -p 8080 -h /usr/share/common-licenses")
    app.write("/etc/nginx/conf.d/site.conf", NGINX)
    app.run("systemctl enable --now nginx")
    app.write("/etc/lictor/nginx.hcl", SERVICE % "nginx")
    app.run("systemctl reload lictor")
    s1.until(FIND_NGINX)

    app.write("/etc/lictor/bank.hcl", SERVICE % "bank")
    print(warning := app.run("lictor reload"))
    assert "bank" in warning
    fails(app, "systemctl reload lictor", "failed")
    print(findings := app.attempt("lictor doctor").stdout)
    assert "bank" in findings
    app.run("rm /etc/lictor/bank.hcl && systemctl reload lictor")


def check_commands(s1, app):
    announce("Root's commands")
    assert "s1" in app.run("lictor members")
    app.run("lictor info && lictor dns explain nginx.service.consul")
    for scope in ("", "-service=nginx"):
        app.run(f"lictor maint -enable {scope}")
        s1.until(f"! {FIND_NGINX}")
        app.run(f"lictor maint -disable {scope}")
        s1.until(FIND_NGINX)
    app.run("lictor services register -name=nginx -id=second -tag=second")
    s1.until("getent hosts second.nginx.service.consul")
    app.run("lictor services deregister -id=second")
    s1.until("! getent hosts second.nginx.service.consul")
    for command in ("services register -name=bank", "force-leave s1", "kv put a b", "host invite"):
        fails(app, f"lictor {command}", "Permission denied")


def check_units(s1, app):
    announce("Units without a token")
    s1.run("lictor intention create report web")
    for name, settings in UNITS.items():
        app.write(f"/etc/lictor-run/{name}.env", settings)
        app.run(f"systemctl enable --now lictor-run@{name}")
    app.run(CALL_WEB)
    app.run(f"lictor run -name=report -upstream=web:9192 -- {CALL_WEB.replace('9191', '9192')}")
    app.write("/etc/lictor-run/bank.env", "OPTIONS=-name=web -port=8081\nCOMMAND=sleep 3600\n")
    fails(app, "systemctl start lictor-run@bank", "failed")
    app.run("systemctl stop lictor-run@bank")
    assert "may not register" in app.run("journalctl -u lictor-run@bank")
    app.write("/etc/lictor-run/bank.env", "OPTIONS=-port=8081\nexport COMMAND=sleep\n")
    app.run("systemctl start --no-block lictor-run@bank")
    app.until("journalctl -u lictor-run@bank | grep 'sets no COMMAND'")
    app.run("systemctl stop lictor-run@bank")


def check_other_users(app):
    announce("Another user, a container's sidecar, and another service")
    report = app.run("stat -c %u /run/lictor-run/report")
    for user, services in (("65534", []), ("60086", []), ("0", []), (report, ["report"])):
        become = f"cd / && setpriv --reuid={user} --regid={user} --clear-groups --bounding-set=-all"
        tokens = json.loads(app.run(f"{become} {READ_TOKENS}"))
        assert (tokens["root"], list(tokens["services"])) == ("", services)
        for command in ("reload", "services register -name=web"):
            fails(app, f"{become} lictor {command}", "Permission denied")


def seconds_into_boot(host, unit):
    shown = "systemctl show --value -p ActiveEnterTimestampMonotonic"
    return (int(host.run(f"{shown} {unit}")) - int(host.run(f"{shown} basic.target"))) / 1e6


def check_names(s1, app):
    announce("nginx after a reboot")
    app.reboot()
    app.run(PROXIED)
    app.until(CALL_WEB)

    announce("Names while the server is down")
    app.until(FIND_NGINX)
    s1.run("systemctl stop lictor")
    lookups = f"{FIND_NGINX} && systemctl restart nginx && {PROXIED}"
    app.run(lookups)
    app.until("lictor members | grep -E '^s1 .* failed'")
    app.run(lookups)

    announce("A boot while the server is down")
    app.run("mkdir /etc/systemd/system/nginx.service.d")
    retry = "[Service]\nRestart=on-failure\nRestartSec=5\n"
    app.write("/etc/systemd/system/nginx.service.d/retry.conf", retry)
    app.reboot()
    assert "does not resolve yet" in app.run("journalctl -b -u lictor-wait-names")
    logins, names, boot = (
        seconds_into_boot(app, unit)
        for unit in ("systemd-user-sessions", "nss-lookup.target", "multi-user.target")
    )
    print(f"Logins after {logins:.0f} s, the end of the boot after {boot:.0f} s")
    assert logins < 15 < names <= boot < 60
    s1.run("systemctl start lictor")
    app.until(f"{PROXIED} && {CALL_WEB}")


def check_without_resolved(s1, host):
    announce("Debian without systemd-resolved")
    own_names = "--no-resolv --host-record=db.corp.example,10.0.0.99 --local=/example/"
    s1.run(f"dnsmasq --user=nobody --bind-interfaces --listen-address={s1.address} {own_names}")
    host.run("dpkg --purge libnss-resolve systemd-resolved && rm -f /etc/resolv.conf")
    host.write("/etc/apt/apt.conf.d/minimal", 'APT::Install-Recommends "false";\n')
    host.write("/etc/resolv.conf", f"search corp.example\nnameserver {s1.address}\n")
    host.run(find_db := "getent hosts db | grep 10.0.0.99")
    invitation = s1.run("lictor host invite 2>/dev/null")
    print(advice := host.run("lictor install -enroll-file=-", input=invitation))
    assert "programs do not resolve" in advice
    commands = [line for line in advice.splitlines() if line.startswith("  ")]
    print(outcome := host.run(" && ".join(commands)))
    assert outcome.endswith("is ready.")
    host.run(f"{find_db} && {FIND_NGINX}")
    host.reboot()
    host.run(f"{find_db} && {FIND_NGINX}")
    assert host.run("hostname -I").split()[0] == host.address


def check_rotation_and_removal(s1, app):
    def web_token():
        held = json.loads(app.run("cat /var/lib/lictor/host/credentials.json"))
        return held["grant"]["tokens"]["service:web"]

    announce("Rotating the agent CA during calls")
    first = web_token()
    loop = f"for i in `seq 3000`; do {CALL_WEB} >/dev/null || touch /run/failed; sleep .2; done"
    app.run(f"systemd-run --unit=calls sh -c '{loop}'")
    s1.run("lictor operator rotate agent-ca")
    fails(s1, f"lictor acl token read -self -token={first}", "ACL not found")
    time.sleep(20)  # longer than an instance lasts without a heartbeat
    app.run("test ! -e /run/failed && systemctl stop calls")
    s1.run(f"getent hosts web.service.consul && {FIND_NGINX}")

    announce("Rebooting with the new tokens")
    app.reboot()
    app.until(CALL_WEB)

    announce("Removing the host")
    s1.run("lictor host remove app")
    fails(s1, f"lictor acl token read -self -token={web_token()}", "ACL not found")
    assert s1.run("lictor catalog services") == "consul"


def journey(network, package):
    s1, app, bare, db = hosts = [
        network.boot(name, packages=PACKAGES) for name in ("s1", "app", "bare", "db")
    ]
    for host in hosts:
        host.copy(package)
        host.run(f"dpkg -i {package.name}")
    s1.run("lictor install -new-cluster")
    invite = "lictor host invite -service=nginx -service=web -service=report 2>/dev/null"
    app.run("lictor install -enroll-file=-", input=s1.run(invite))
    try:
        check_files(s1, app)
        check_commands(s1, app)
        check_units(s1, app)
        check_other_users(app)
        check_without_resolved(s1, bare)
        check_names(s1, app)
        check_rotation_and_removal(s1, app)
        check_closed_port(network, s1, db)
        app.run("! journalctl | grep -A30 Traceback")
    except AssertionError:
        for host in hosts:
            print(host.name, host.attempt("journalctl -n 80").stdout, sep="\n")
        raise
    announce("Passed")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--packages", type=Path, help="a folder that keeps them for the next run")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with Network() as network:
        journey(network, Packages(options.packages or network.folder).built_deb())


if __name__ == "__main__":
    main()
