"""Finds the files of a configuration that the installed agent could not read."""

from __future__ import annotations

import grp
import os
import pwd
import re
import subprocess
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from lictor.cli.commands.install import layout
from lictor.daemon.host_env import SYSTEMD_CREDENTIALS
from lictor.registry.compat.error_text import problem_list
from lictor.registry.config import AgentConfig, InvalidConfig
from lictor.registry.config.tls_files import tls_paths

_SETTING: Final = re.compile(r"^\s*(\w+)\s*=\s*(.*?)\s*$", re.MULTILINE)
_CONFIG_PATH: Final = re.compile(r"-config-(?:dir|file)[= ]\"?([^\s\"]+)")
_LIST_UNREADABLE: Final = (
    'for it; do [ -r "$it" ] && { [ ! -d "$it" ] || [ -x "$it" ]; } || printf "%s\\0" "$it"; done'
)
"""A shell script. Unlike a look at the modes, it also meets the ACLs of the file system."""


class AgentUnit(NamedTuple):
    """What the agent's unit says about its access to files."""

    user: str
    group: str
    other_groups: Sequence[str]
    config_paths: Sequence[Path]
    hides_directories: bool

    def reads(self, path: Path) -> bool:
        """Whether ``path`` is among the agent's configuration files and directories."""
        return any(
            Path(spell(path)).is_relative_to(spell(config_path))
            for config_path in self.config_paths
            for spell in (os.path.abspath, os.path.realpath)
        )


def parse_unit(text: str) -> AgentUnit:
    """Parse a unit that is followed by its drop-ins."""
    values: dict[str, list[str]] = {}
    for name, value in _SETTING.findall(text.replace("\\\n", " ")):
        values[name] = [*values.get(name, ()), value] if value else []

    def last(name: str) -> str:
        return (values.get(name) or [""])[-1]

    is_sandboxed = last("ProtectHome") == last("PrivateTmp") == "yes"
    return AgentUnit(
        user=last("User") or "root",
        group=last("Group"),
        other_groups=" ".join(values.get("SupplementaryGroups", ())).split(),
        config_paths=[Path(path) for path in _CONFIG_PATH.findall(last("ExecStart"))],
        hides_directories=is_sandboxed and not (last("BindPaths") or last("BindReadOnlyPaths")),
    )


def installed_unit() -> AgentUnit | None:
    """The agent's unit; ``None`` if this host has none. Raises OSError."""
    unit = layout.UNITS / layout.AGENT_UNIT
    if not unit.exists():
        return None
    drop_ins = sorted(layout.UNITS.glob(f"{layout.AGENT_UNIT}.d/*.conf"))
    return parse_unit("\n".join(path.read_text(errors="replace") for path in (unit, *drop_ins)))


def named_files(config: AgentConfig) -> Iterator[Path]:
    """The certificates and the web UI's files that an agent with ``config`` opens."""
    for name in tls_paths(config.tls):
        yield from with_entries(Path(name))
    if config.ui_config.dir:
        yield from (Path(config.ui_config.dir), *Path(config.ui_config.dir).rglob("*"))
    for key, name in config.connect.ca_config.items() if config.server else ():
        is_path = key.replace("_", "").lower() in {"cafile", "capath", "certfile", "keyfile"}
        if is_path and name and Path(str(name)).exists():
            yield from with_entries(Path(str(name)))


def with_entries(path: Path) -> list[Path]:
    """``path``, and what is directly in it if it is a directory."""
    return [path, *sorted(path.iterdir())] if path.is_dir() else [path]


def check_access(
    config: AgentConfig, sources: Iterable[Path], secret_files: Iterable[Path]
) -> list[str]:
    """Check the files as the agent's user, if it runs with ``sources``; return any warning.

    Raises:
        InvalidConfig: the agent cannot read a file.
    """
    try:
        unit = installed_unit()
        if unit is None or not (installed := list(filter(unit.reads, sources))):
            return []
        files = [file for source in installed for file in with_entries(source)]
        problems = _problems(unit, [*files, *secret_files, *named_files(config)])
    except PermissionError:
        return ["run this command as root to check that the agent's user can read the files"]
    except (KeyError, OSError, subprocess.CalledProcessError) as error:
        return [f"cannot check that the agent's user can read the files: {error}"]
    if problems:
        raise InvalidConfig(problem_list(problems))
    return []


def _problems(unit: AgentUnit, paths: Iterable[Path]) -> list[str]:
    """A line for each of ``paths`` that the agent of ``unit`` cannot read.

    Raises:
        KeyError: the unit's user or one of its groups does not exist.
        OSError: this process may not act as that user.
    """
    absolute = dict.fromkeys(path.absolute() for path in paths)
    files = [path for path in absolute if not path.is_relative_to(SYSTEMD_CREDENTIALS)]
    hidden = [path for path in files if unit.hides_directories and layout.is_hidden(path.resolve())]
    return [
        *(f"the sandbox of {layout.AGENT_UNIT} hides {path}; move it" for path in hidden),
        *(
            f"the agent's user {unit.user} cannot read {path}; correct its group or mode"
            for path in _unreadable(unit, [path for path in files if path not in hidden])
        ),
    ]


def _unreadable(unit: AgentUnit, paths: Sequence[Path]) -> list[str]:
    user = pwd.getpwuid(int(unit.user)) if unit.user.isdecimal() else pwd.getpwnam(unit.user)
    if user.pw_uid == os.geteuid():  # this process has read them
        return []
    group = _group_id(unit.group) if unit.group else user.pw_gid
    answer = subprocess.run(  # noqa: S603 - a fixed script
        ["/bin/sh", "-c", _LIST_UNREADABLE, "sh", *paths],
        user=user.pw_uid,
        group=group,
        extra_groups=[*os.getgrouplist(user.pw_name, group), *map(_group_id, unit.other_groups)],
        cwd="/",
        env={},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        check=True,
    )
    return os.fsdecode(answer.stdout).split("\0")[:-1]


def _group_id(name: str) -> int:
    return int(name) if name.isdecimal() else grp.getgrnam(name).gr_gid
