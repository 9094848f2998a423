"""``make site``: keep a reference site running on loopback until Ctrl-C or SIGTERM."""

import argparse
import asyncio
import shlex
import shutil
import signal
import sys
import tempfile
from functools import partial
from pathlib import Path

from support.processes import ProcessFailed

from . import layout
from .processes import LOOPBACK, ProcessSite

VERBS = ("kill", "start", "restart", "pause", "resume")
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)

CONTROL_SCRIPT = """#!{python} -I
import socket, sys

with socket.socket(socket.AF_UNIX) as control:
    control.connect({path!r})
    control.sendall(" ".join(sys.argv[1:]).encode() + b"\\n")
    reply = control.makefile().read()
sys.exit(0 if reply == "ok" else reply or "the site has stopped")
"""


async def control(site, words):
    """Carry out one command of ``ctl``; return ``ok`` or the error."""
    if len(words) < 2 or words[0] not in VERBS or words[1] not in site.names:
        return f"usage: ctl {'|'.join(VERBS)} {'|'.join(site.names)} [EXECUTABLE]"
    verb, name, *command = words
    agent = site.agents[name]
    if command and verb not in {"start", "restart"}:
        return "only start and restart take an executable"
    if command and shutil.which(command[0]) is None:
        return f"{command[0]} is not an executable"
    agent.command = command or agent.command
    try:
        if verb == "kill":
            site.kill(name)
        elif verb in {"start", "restart"}:
            await getattr(site, verb)(name)
        else:
            getattr(agent, verb)()
    except (AssertionError, OSError, ProcessFailed) as error:
        return f"{name}: {error}"
    return "ok"


async def serve_control(site, reader, writer):
    try:
        words = (await reader.readline()).decode().split()
        writer.write((await control(site, words)).encode())
    finally:
        writer.close()


def describe(site, script):
    print(f"\nThe site is running in {site.directory}\n")
    for name, agent in site.agents.items():
        print(f"  {name}  {site.https_url(name)}  {agent.url}  DNS {LOOPBACK}:{agent.ports.dns}")
    print()
    for holder in ("operator", *layout.TEAMS, "management"):
        print(f"  source {site.write_environment(holder)}")
    for team in layout.TEAMS:
        print(f"  curl -H 'Host: {team}.test' http://{LOOPBACK}:{site.port(layout.GATEWAY)}/")
    print(f"  {script} {'|'.join(VERBS)} AGENT [EXECUTABLE]")
    print("\nCtrl-C stops it and removes the directory.", flush=True)


def interrupt(*_):
    for number in STOP_SIGNALS:  # a second signal must not cut the clean-up short
        signal.signal(number, lambda *_: None)
    raise KeyboardInterrupt


def main():
    parser = argparse.ArgumentParser(prog="make site", description=__doc__)
    parser.add_argument("--command", type=shlex.split, help="the agents' executable")
    parser.add_argument("--unmanaged", action="store_true", help="do not adopt the hosts")
    arguments = parser.parse_args()
    command = arguments.command
    commands = dict.fromkeys((*layout.SERVERS, *layout.CLIENTS), command) if command else None
    for number in STOP_SIGNALS:
        signal.signal(number, interrupt)
    print("Building the site ...", flush=True)
    with (
        tempfile.TemporaryDirectory(prefix="lictor-site-") as directory,
        ProcessSite(Path(directory), commands=commands, managed=not arguments.unmanaged) as site,
    ):
        script, path = site.directory / "ctl", str(site.directory / "control.sock")
        script.write_text(CONTROL_SCRIPT.format(python=sys.executable, path=path))
        script.chmod(0o700)
        server = site.run(asyncio.start_unix_server(partial(serve_control, site), path))
        describe(site, script)
        site.run(server.serve_forever())


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        print("The site has stopped.")
