"""A user without privileges learns no token from files, from Envoy, or at the agent's ports."""

from .network import HERE

NOBODY = "setpriv --reuid=nobody --regid=nogroup --clear-groups"
FOLDERS = "/etc/lictor /etc/lictor-run /etc/lictor-sidecar /etc/lictor-node-proxy"
PORTS = "8500 8502"


def make_open_folders(host):
    """As an operator does who writes settings before `lictor install`."""
    host.run(f"mkdir -m 755 {FOLDERS}")


def check_tokens_are_unreadable(host):
    tokens = host.run(f"grep -rhoP '^CONSUL_HTTP_TOKEN=\\K.+' {FOLDERS}")
    places = "/etc /run /var/lib /var/log /proc/[0-9]*/cmdline /proc/[0-9]*/environ"
    found = host.attempt(f"{NOBODY} grep -rlsF -f - {places}", input=tokens).stdout
    assert not found, f"{host.name}: every user can read a token in {found}"


def check_envoy_admin_api_is_private(host):
    addresses = "ss -Hlntp src 127.0.0.1 | awk '/envoy/ { print $4 }'"
    paths = "ss -Hlxp | awk '/^u_str.*envoy/ { print $5 }'"
    assert host.run(paths), f"{host.name}: Envoy has no admin socket"
    for targets, request in (
        (addresses, "@/config_dump"),
        (paths, "--unix-socket @ localhost/config_dump"),
    ):
        shown = host.attempt(f"{targets} | xargs -I@ {NOBODY} curl -sm 20 {request}").stdout
        assert "BootstrapConfigDump" not in shown, f"{host.name}: Envoy's admin API is open"


def check_restart(host):
    """No unit or command calls the ports that another user takes during a restart."""
    host.copy(HERE / "listener.pl", "/srv")
    host.attempt(
        f"for port in {PORTS}; do {NOBODY} perl /srv/listener.pl $port > heard.$port & done\n"
        # these fail while the ports are taken
        f"systemctl restart lictor; lictor members; {NOBODY} lictor members -token=secret; wait"
    )
    for port in PORTS.split():
        heard = host.run(f"cat heard.{port}")
        assert heard == "listening", f"{host.name}:{port}: {heard}"
    host.until("systemctl is-active lictor")
