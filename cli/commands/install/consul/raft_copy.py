"""Reads a server's state from a copy of its Raft log. That needs neither a token nor a leader.

Functions raise Failure or OSError.
"""

from __future__ import annotations

import hashlib
import json
import pwd
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final
from uuid import uuid4

import msgspec

from lictor.cli.commands.install import system
from lictor.cli.commands.install.layout import DATA
from lictor.process.errors import Failure
from lictor.raft.messages import EntryKind
from lictor.raft.storage.sqlite import SqliteStorage
from lictor.registry.fsm.fsm import FSM
from lictor.registry.snapshots.archive import Meta, packed
from lictor.registry.state.store import State

from .record import Replaced

EXPORT_TIMEOUT: Final = 600.0
PAUSED_COPY: Final = (
    '[ "$1" = 0 ] || { trap "kill -CONT $1" EXIT; trap exit HUP INT TERM; kill -STOP "$1"; }; '
    'cp -R "$2" "$3"'
)
"""A script that pauses a server while it copies the log, since the copy could else be torn."""


def export_consul(consul: Replaced, *, pid: int = 0) -> bytes:
    """A snapshot with every entry in the log of Consul's server, which runs as ``pid``, if at all.

    Consul writes it when it recovers from a ``peers.json``. That run has no network, and its
    HTTP socket is in a folder that does not exist, so it exits right afterwards.
    """
    with _copy_of(Path(consul.data_dir, "raft"), consul.user, pid) as raft:
        with system.as_owner_of(raft):
            before = set(raft.glob("snapshots/*/meta.json"))
            peers = [{"id": str(uuid4()), "address": "192.0.2.1:8300"}]
            (raft / "peers.json").write_text(json.dumps(peers))
            (raft / "peers.info").touch()  # or else Consul ignores that file
        no_http = '-hcl=addresses { http = "unix://absent/http" }'
        flags = ["-server", "-node=export", "-advertise=192.0.2.1", no_http]
        if (raft / "wal").is_dir() and not (raft / "raft.db").exists():
            flags.append('-hcl=raft_logstore { backend = "wal" }')
        agent = (consul.program, "agent", f"-data-dir={raft.parent}", *flags)
        done = subprocess.run(  # noqa: S603
            ["unshare", "--net", *as_user(consul.user), *agent],  # noqa: S607
            env={"PATH": system.PATH, **consul.license_variables},
            cwd=raft.parent,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            timeout=EXPORT_TIMEOUT,
            check=False,
        )
        with system.as_owner_of(raft):
            saved = set(raft.glob("snapshots/*/meta.json")) - before
            if (raft / "peers.json").exists() or len(saved) != 1:
                last = (f"  {line}" for line in done.stdout.splitlines()[-system.LOG_LINES :])
                raise Failure(f"Error: {consul.program} did not save its state", *last)
            (path,) = saved
            meta = msgspec.json.decode(path.read_bytes(), type=Meta)
            state = path.with_name("state.bin").read_bytes()
    return b"".join(packed(meta, [state], sha256=hashlib.sha256(state).hexdigest(), wall=0))


def lictor_state(data_dir: Path, user: str, *, pid: int = 0) -> State:
    """The state after every entry in the log of Lictor's server."""
    machine = FSM()
    with _copy_of(data_dir / "raft", user, pid) as raft, system.as_owner_of(raft):
        storage = SqliteStorage(raft)
        try:
            recovered = storage.open(new_node_id=1, accept_loss=True)
            if (header := recovered.snapshot) is not None and header.size:
                machine.rebuild(storage.read_snapshot(header))()
        finally:
            storage.close()
    for entry in recovered.entries:
        if entry.kind == EntryKind.COMMAND and entry.index > (header.index if header else 0):
            machine.apply([(entry.index, entry.data)])
    return machine.state


@contextmanager
def _copy_of(raft: Path, user: str, pid: int) -> Iterator[Path]:
    with TemporaryDirectory(prefix="lictor-copy-", dir=DATA.parent) as scratch:
        shutil.chown(scratch, user, pwd.getpwnam(user).pw_gid)
        system.run(
            "setsid", *as_user(user), "sh", "-ec", PAUSED_COPY, "sh", str(pid), str(raft), scratch
        )
        yield Path(scratch, raft.name)


def as_user(user: str) -> list[str]:
    """The start of a command that runs as ``user``."""
    gid = pwd.getpwnam(user).pw_gid
    return ["setpriv", f"--reuid={user}", f"--regid={gid}", "--init-groups"]
