"""The flags of ``lictor init`` on a managed cluster: a replaced server, and a lost primary.

    PYTHONPATH=tests python -m soak.init_changes

It needs root, for a network namespace.
"""

import json
import os

from support.hosts import hosts
from support.soak import cannot_run

from .adoption import start, until


def change(shell, flags, *, new="", expected):
    shell.check(f"lictor init c {flags}")
    if new:
        shell.check(f"mv c/{new} .")
        start(shell, "lictor", new)
    print(shell.check("lictor init -finish c -timeout 2m && . c/operator.env"), flush=True)
    listed = json.loads(shell.check("lictor host list -format=json"))
    assert [each["Name"] for each in listed] == expected


def main():
    if os.geteuid() != 0:
        cannot_run("needs root")
    with hosts({}) as shell:
        change(shell, "-server s1=127.0.0.1", new="s1", expected=["s1"])
        shell.check("lictor kv put kept 1")
        shell.check("lictor init c -server s2=127.0.0.2 && mv c/s2 .")
        start(shell, "lictor", "s2")
        change(shell, "-remove s1", expected=["s2"])
        assert shell.check("lictor kv get kept") == "1\n"
        change(shell, "-datacenter dc2 -server t1=127.0.1.1", new="t1", expected=["s2", "t1"])
        until(shell, "[ $(lictor host list | grep -c current) = 2 ]")
        shell.check("kill -9 $(cat s2.pid)")
        until(shell, "lictor operator promote -http-addr=https://127.0.1.1:8501")
        shell.check("lictor init -finish c")
        assert json.loads((shell.home / "c/init.json").read_text())["primary"] == "dc2"
        change(shell, "-remove s2 -server t2=127.0.1.2", new="t2", expected=["t1", "t2"])


if __name__ == "__main__":
    main()
