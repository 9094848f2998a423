"""Root operates its own host, whose services need no secret, and no other user gains anything.

PYTHONPATH=tests python -m soak.hosts.own_host
"""

import argparse
import json
import signal
import time
from pathlib import Path

from support import programs

from .network import Network, announce
from .packages import Packages

NGINX = "events {} http { server { listen 80; return 200 'from nginx'; } }"
SERVICE = """service {
  name = "%s"
  port = 80
  check { tcp = "127.0.0.1:80" interval = "1s" }
}
"""
FIND_NGINX = "curl -sm 5 nginx.service.consul | grep 'from nginx'"
CALL_WEB = "curl -sfIm 10 127.0.0.1:9191/BSD"
UNITS = {
    "web": "OPTIONS=-port=8080 -protocol=http -close-port\n"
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
    app.copy(Path(programs.find("nginx")), "/usr/sbin")
    app.write("/etc/nginx.conf", NGINX)
    app.run("chmod +x /usr/sbin/nginx && mkdir -p /var/lib/nginx /var/log/nginx")
    app.run("systemd-run --service-type=forking nginx -c /etc/nginx.conf")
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


def check_other_users(app):
    announce("Another user, a container's sidecar, and another service")
    report = app.run("stat -c %u /run/lictor-run/report")
    for user, services in (("65534", []), ("60086", []), ("0", []), (report, ["report"])):
        become = f"cd / && setpriv --reuid={user} --regid={user} --clear-groups --bounding-set=-all"
        tokens = json.loads(app.run(f"{become} {READ_TOKENS}"))
        assert (tokens["root"], list(tokens["services"])) == ("", services)
        for command in ("reload", "services register -name=web"):
            fails(app, f"{become} lictor {command}", "Permission denied")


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

    announce("Rebooting, and removing the host")
    app.reboot()
    app.until(CALL_WEB)
    s1.run("lictor host remove app")
    fails(s1, f"lictor acl token read -self -token={web_token()}", "ACL not found")
    assert s1.run("lictor catalog services") == "consul"


def journey(network, package):
    s1, app = network.boot("s1"), network.boot("app")
    for host in (s1, app):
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
        check_rotation_and_removal(s1, app)
        app.run("! journalctl | grep -A30 Traceback")
    except AssertionError:
        print(app.attempt("journalctl -n 80").stdout)
        raise
    announce("Passed")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--packages", type=Path, help="a folder that keeps them for the next run")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with Network() as network:
        packages = Packages(options.packages or network.folder)
        if not packages.deb().exists():
            packages.build()
        journey(network, packages.deb())


if __name__ == "__main__":
    main()
