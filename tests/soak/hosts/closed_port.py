"""The port of a program with its own unit stays closed, whatever happens to ``lictor-run@``."""

from support.namespaces import knocking

from .network import announce

PORT = 5432
PROGRAM = f"""[Unit]
After=network.target
[Service]
ExecStart=busybox httpd -f -p {PORT} -h /usr/share/common-licenses
[Install]
WantedBy=multi-user.target
"""
"""Ordered like Debian's PostgreSQL, and quicker to start."""
SETTINGS = "/etc/lictor-run/db.env"
CALL = "lictor run -name=client -upstream=db:9000 -- curl -sfIm 10 127.0.0.1:9000/BSD"
TABLES = "nft list tables | grep lictor-closed"


def set_options(host, options):
    host.write(SETTINGS, f"COMMAND=\nOPTIONS={options} -start-timeout=20s\n")  # bounds a boot
    host.run("systemctl restart --no-block lictor-run@db")


def check_closed_port(network, s1, host):
    """``host`` has the package, and is not yet a member."""
    announce("A closed port of another unit's program")
    invitation = s1.run("lictor host invite -service=db -service=client 2>/dev/null")
    host.run("lictor install -enroll-file=-", input=invitation)
    s1.run("lictor intention create client db")
    host.write("/etc/systemd/system/program.service", PROGRAM)
    host.run("systemctl enable --now program nftables && systemctl enable lictor-run@db")
    s1.until(direct := f"curl -sfIm 5 {host.address}:{PORT}/BSD")
    set_options(host, f"-port={PORT} -mesh")
    host.until("systemctl is-active lictor-run@db")

    with knocking(network.namespace, host.address, PORT):
        host.run(CALL)
        host.run(f"systemctl restart lictor-run@db && {CALL}")
        host.run("systemctl reload nftables")
        host.until(TABLES)
        host.run("systemctl kill -s KILL lictor-run@db")
        host.until(CALL)
        host.run(f"systemctl stop lictor-run@db && ! {direct}")

        announce("A boot while the server is down")
        s1.run("systemctl stop lictor")
        host.reboot()
        host.run(f"ss -ltn | grep :{PORT} && ! systemctl is-active lictor-run@db")
        assert "ordering cycle" not in host.run("journalctl -b")
        s1.run("systemctl start lictor")
        host.until(CALL)

        announce("Another port, while the program still has the first")
        set_options(host, "-port=5433 -close-port")
        host.until(f"{TABLES}-5433")

    announce("Public, closed by default, and uninstalled")
    set_options(host, f"-port={PORT} -mesh -public")
    s1.until(direct)
    host.run(f"! {TABLES}")
    set_options(host, f"-port={PORT} -mesh")
    host.until(f"{TABLES} && systemctl is-active lictor-run@db")
    host.run("lictor install -uninstall && ! nft list tables | grep lictor")
    s1.run(direct)
