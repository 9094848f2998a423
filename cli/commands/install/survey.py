"""Reads the facts of this host. It changes nothing. Functions raise OSError."""

from __future__ import annotations

import grp
import os
import pwd
import shutil
import socket
import stat
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import reduce
from itertools import islice
from pathlib import Path
from typing import Any, Final

from lictor.cli.commands.init.directory import Directory
from lictor.cli.commands.init.plan import INVENTORY
from lictor.daemon.host_env import interface_addresses
from lictor.daemon.hosts.copies import read_refusal
from lictor.process.errors import Failure
from lictor.registry.config import sources
from lictor.registry.config.legacy import lookup, migrate
from lictor.registry.hosts.credentials import read_credentials
from lictor.run.sidecar_users import PROXY_USER

from . import layout, system
from .consul.record import Replaced
from .facts import Entry, Facts
from .layout import CONFIG, DATA, USER
from .program import stable_program

MAX_FOLDER_FILES: Final = 10_000
_FOLDER_DATA: Final = "data"


def survey(folder: Path | None, consul: Replaced | None = None) -> Facts:
    """The host, with the configuration in ``folder``. Also raises Failure and InvalidConfig."""
    present = {path: path for path in _tree(CONFIG) if path.is_file()}
    offered = _offered(folder) if folder else {}
    paths = [origin for path, origin in sorted((offered | present).items()) if _is_settings(path)]
    paths = [*map(Path, consul.config_paths if consul else ()), *paths]
    generated = {CONFIG / name: text for name, text in consul.settings.items()} if consul else {}
    given = merged(paths, [text for path, text in generated.items() if path not in present])
    data_dir = DATA if consul else Path(given.get("data_dir") or DATA)
    own_data = (folder or CONFIG) / _FOLDER_DATA
    if data_dir in {own_data, CONFIG / _FOLDER_DATA}:
        data_dir = DATA
    elif folder and data_dir.is_relative_to(folder):
        raise Failure(f"Error: data_dir is inside {folder}; move it to {DATA}, and set that")
    snapshots = Path(lookup(given, "snapshot_agent.local_storage.path") or layout.SNAPSHOTS)
    private = (layout.OPERATOR, layout.INIT_DIRECTORY, layout.RUN_CONFIG)
    own = (*layout.SHARED_CONFIG, *private, data_dir, snapshots)
    units = (layout.AGENT_UNIT, layout.DNS_UNIT, layout.NAMES_UNIT, layout.RESOLVED_UNIT)
    sync_units = (layout.SYNC_UNIT, layout.SYNC_PROXY_UNIT)
    operator_files = (layout.MANAGEMENT_TOKEN, layout.RESTORED, layout.SYNC_SETTINGS)
    init = Directory(layout.INIT_DIRECTORY)
    inventory = init.inventory() if init.read(INVENTORY) else None
    credentials = read_credentials(str(data_dir), Path.read_bytes)
    return Facts(
        hostname=socket.gethostname(),
        addresses=interface_addresses(),
        program=stable_program(),
        shipped_units=shipped_units(),
        users=_known(pwd.getpwnam),
        groups=_known(grp.getgrnam),
        units={name: system.unit_state(name) for name in (*units, *sync_units)},
        has_iproute2=shutil.which("ip", path=system.PATH) is not None,
        resolv_conf=b"".join(_contents([layout.RESOLV_CONF]).values()).decode(errors="replace"),
        directories={path: _entry(path) for path in own if path.exists()},
        files=installed_files() | _contents([*present, *operator_files]),
        unreadable=list(_unreadable()),
        folder_files={path: origin.read_bytes() for path, origin in offered.items()},
        folder_data=own_data if data_dir == DATA and (own_data / "node-id").exists() else None,
        config_paths=paths,
        given=given,
        data_dir=data_dir,
        has_data=credentials is not None or _has_data(data_dir),
        credentials=credentials,
        copy_refusal=read_refusal(data_dir, Path.read_bytes),
        unfinished=inventory.hosts[0] if inventory else None,
        consul=consul,
    )


def shipped_units() -> dict[str, str]:
    """The text of each unit of this version, by name."""
    paths = sorted(Path(__file__).with_name("units").glob("*.service"))
    return {path.name: path.read_text(encoding="utf-8") for path in paths}


def installed_files() -> dict[Path, bytes]:
    """The files that an earlier run, of any version, may have generated."""
    others = layout.DROP_IN, layout.DEFAULT_MARKER
    return _contents([*layout.UNITS.glob("lictor*.service"), *others])


def _contents(paths: Iterable[Path]) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in paths if path.exists()}


def _offered(folder: Path) -> dict[Path, Path]:
    """The files of ``folder``, by their destination."""
    names = [path.name for path in folder.iterdir()]
    if INVENTORY in names:
        raise Failure(
            f"Error: {folder} has the secrets of all hosts; name this host's folder in it"
        )
    if not any(map(sources.path_format, names)):
        raise Failure(f"Error: {folder} has no *.hcl or *.json file")
    paths = list(islice(_tree(folder), MAX_FOLDER_FILES + 1))
    if len(paths) > MAX_FOLDER_FILES:
        raise Failure(f"Error: {folder} has too many files for a configuration")
    found = {path.relative_to(folder): path for path in paths if path.is_file()}
    return {CONFIG / name: path for name, path in found.items() if not str(name).startswith(".")}


def _tree(root: Path) -> Iterator[Path]:
    """``root`` and all in it, except an agent's data."""
    for directory, inner, names in os.walk(root):
        if Path(directory) == root and _FOLDER_DATA in inner:
            inner.remove(_FOLDER_DATA)
        yield from (Path(directory, name) for name in ("", *sorted(names)))


def _is_settings(path: Path) -> bool:
    return path.parent == CONFIG and sources.path_format(path.name) is not None


def merged(paths: Sequence[Path], fragments: Sequence[str] = ()) -> dict[str, Any]:
    """The settings of these sources, under today's names. Also raises InvalidConfig."""
    given = as_written(paths, fragments)
    migrate(given, warn=_ignore)
    return given


def as_written(paths: Sequence[Path], fragments: Sequence[str] = ()) -> dict[str, Any]:
    """The same under the names that they have there."""
    files = sources.collect(
        paths, config_format=None, read=Path.read_bytes, names=os.listdir, warn=_ignore
    )
    layers = [layer for _, layer in files]
    layers += [sources.parse(it, source="-hcl", kind="hcl", warn=_ignore) for it in fragments]
    return reduce(sources.merge, layers, {})


def _ignore(warning: str) -> None:
    """Loading the whole configuration reports it."""


def _known(find: Callable[[str], object]) -> frozenset[str]:
    found = set()
    for name in (USER, PROXY_USER):
        with suppress(KeyError):
            find(name)
            found.add(name)
    return frozenset(found)


def _entry(path: Path) -> Entry:
    status = path.stat()
    owner, group = str(status.st_uid), str(status.st_gid)
    with suppress(KeyError):
        owner = path.owner()
    with suppress(KeyError):
        group = path.group()
    names = frozenset(it.name for it in path.iterdir())
    return Entry(owner, stat.S_IMODE(status.st_mode), names, group)


def _has_data(path: Path) -> bool:
    """An interrupted enrollment leaves ``host``, and a home directory has hidden files."""
    names = {each.name for each in path.glob("[!.]*")}
    return bool(names - {"lost+found", "host", "invitation"})


def _unreadable() -> Iterator[Path]:
    try:
        user = pwd.getpwnam(USER)
        uid, groups = user.pw_uid, os.getgrouplist(USER, user.pw_gid)
    except KeyError:
        uid, groups = -1, []
    for path in _tree(CONFIG):
        status = path.lstat()
        needed = 0o5 if stat.S_ISDIR(status.st_mode) else 0o4
        shift = 6 if status.st_uid == uid else 3 if status.st_gid in groups else 0
        if status.st_mode >> shift & needed != needed:
            yield path
