"""The PATH for the commands of the documentation."""

import os
import shlex

from support import programs
from support.own_firewall import WITHOUT_NET_ADMIN, is_at_risk
from support.processes import lictor_command


def path_with_programs(directory):
    """A PATH on which ``lictor`` is this checkout's, and ``dig`` may be a fetched one."""
    scripts = {"lictor": lictor_command()}
    if dig := programs.find("dig"):
        libraries = programs.environment(dig).get("LD_LIBRARY_PATH", "")
        scripts["dig"] = ["env", f"LD_LIBRARY_PATH={libraries}", dig]
    for name, command in scripts.items():
        lines = ["#!/bin/sh", f'exec {shlex.join(command)} "$@"', ""]
        if name == "lictor" and is_at_risk():
            lines.insert(
                1, f'[ "$1" = run ] && exec {shlex.join([*WITHOUT_NET_ADMIN, *command])} "$@"'
            )
        (directory / name).write_text("\n".join(lines))
        (directory / name).chmod(0o755)
    return f"{directory}{os.pathsep}{os.environ['PATH']}"
