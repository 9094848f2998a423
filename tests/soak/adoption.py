"""A cluster from ``lictor init`` of 0.2.0 is stopped, upgraded, and adopted under traffic.

    PYTHONPATH=tests python -m soak.adoption [--lost nothing|directory]

It needs root, for a network namespace. The hosts' folders are moved out of the directory.
"""

import argparse
import compileall
import os
import shlex
import tempfile
from pathlib import Path

from support.hosts import as_nobody, hosts
from support.polling import attempts
from support.releases import RELEASES
from support.soak import cannot_run

from .upgrade import install

UNMANAGED = RELEASES[2]
"""The last release that cannot manage hosts."""
LOSSES = ("nothing", "directory")
TRAFFIC = """
for _ in $(seq 10000); do
    [ ! -e done ] || break
    curl -s -m 60 -o /dev/null -w '%{http_code}\\n' -H "X-Consul-Token: $CONSUL_HTTP_TOKEN" \\
        -X PUT -d 1 '127.0.0.2:8500/v1/kv/k?dc=dc[1-2]' -o /dev/null
    sleep 0.1
done > statuses &
"""


def until(shell, text):
    for _ in attempts(text, seconds=180, interval=1):
        if shell.run(text)[0] == 0:
            return


def start(shell, command, name):
    shell.check(f"{command} agent -config-dir {name} -pid-file {name}.pid >> {name}.log 2>&1 &")


def upgrade(shell, *names):
    for name in names:
        shell.check(f"kill $(cat {name}.pid)")
        until(shell, f"[ ! -e {name}.pid ]")
    for name in names:
        start(shell, "lictor", name)
    until(shell, "lictor kv put -http-addr=127.0.0.2:8500 -datacenter=dc2 k 1")


def adopt(shell, released, lost):
    shell.check(f"{released} init c -server s1=127.0.0.1 -client app=127.0.0.2")
    shell.check(f"{released} init c -datacenter dc2 -server t1=127.0.1.1 && mv c/s1 c/app c/t1 .")
    for name in ("s1", "app", "t1"):
        start(shell, released, name)
    shell.check(f"{released} init -finish c -timeout 3m && . c/operator.env")
    upgrade(shell, "app", "s1", "t1")
    shell.check("lictor init -finish c && ! lictor host list")
    shell.check(TRAFFIC)
    if lost == "directory":
        shell.check("rm -r c && export CONSUL_CACERT=app/tls/ca.pem")
    print(shell.check(f"lictor host adopt {'c' if lost == 'nothing' else '-lost-ca-key'}"))
    until(shell, "[ $(lictor host list | grep -c current) = 3 ]")
    until(shell, "[ $(wc -l < statuses) -ge 200 ] && touch done")
    statuses = (shell.home / "statuses").read_text().split()
    assert {each[-3:] for each in statuses} == {"200"}, statuses
    shell.check("lictor host ca > new.pem && export CONSUL_CACERT=new.pem")
    shell.check("lictor operator rotate agent-ca")
    print(shell.check("lictor host list"))
    until(shell, "lictor kv put -http-addr=https://127.0.0.2:8501 -datacenter=dc2 k 1")
    if lost == "nothing":
        shell.check("lictor init -finish c -recreate-tokens && lictor init c -client b=127.0.0.3")
        code, output = shell.run("lictor init -finish c")
        assert (code, "lictor host invite" in output) == (1, True), output
    assert shell.check("lictor acl token list | grep -c 'Agent '").strip() == "3"
    print(f"lost {lost}: none of {len(statuses)} writes failed during the adoption", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--lost", choices=LOSSES, action="append")
    losses = parser.parse_args().lost or LOSSES
    if os.geteuid() != 0:
        cannot_run("needs root")
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        released = shlex.join([*as_nobody(), "env", *install(UNMANAGED, Path(name))])
        compileall.compile_dir(Path(name) / "source", quiet=1)  # its user cannot write there
        for lost in losses:
            with hosts({}) as shell:
                adopt(shell, released, lost)


if __name__ == "__main__":
    main()
