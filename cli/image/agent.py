"""Completes an agent's flags from the image's folders and variables."""

from __future__ import annotations

import json
import os
import socket
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import reduce
from pathlib import Path
from typing import Any, Final, NamedTuple

from lictor.cli.commands.agent.flags import PATHS, flags
from lictor.cli.console.flags import GivenFlag, split, values_of
from lictor.process.errors import BadFlag, Failure
from lictor.process.terminal import echo
from lictor.registry.config import InvalidConfig, sources
from lictor.registry.config.consul_directory import (
    GOSSIP_LOG,
    IMPORT_FILE,
    ON_VOLUME,
    refuse_consul_server_data,
)
from lictor.registry.config.legacy import lookup, migrate
from lictor.registry.datadir.checksums import DIRECTORY as CHECKSUMS
from lictor.runtime.system import SystemDisk
from lictor.shell import command_line

from .bitnami import refuse_bitnami_setup
from .folders import Folders, has_data, owner_of
from .mounts import Storage

SINGLE_SERVER: Final = {
    "bootstrap": "-bootstrap-expect=1",
    "bind_addr": "-bind=127.0.0.1",
    "ui_config.enabled": "-hcl=ui_config { enabled = true }",
    "connect.enabled": "-hcl=connect { enabled = true }",
    "ports.grpc": "-grpc-port=8502",
}
"""What the replacement for Consul's image adds without a command, unless a file has the setting."""


class Agent(NamedTuple):
    """How to start an agent."""

    flags: list[str]
    data: Path | None
    """The directory that it writes to, if any."""


def plan_agent(
    words: Sequence[str] | None, folders: Folders, env: Mapping[str, str], *, names_program: bool
) -> Agent:
    """The agent for the flags ``words``, which are ``None`` in a container without a command.

    ``names_program`` tells ``consul agent`` from ``agent``. Raises Failure.
    """
    try:
        return _plan(words, folders, env, names_program=names_program)
    except BadFlag:
        return Agent([*(words or ())], None)  # the agent prints the error, or its help
    except InvalidConfig as error:
        raise Failure(f"==> {error}") from error


def _plan(
    words: Sequence[str] | None, folders: Folders, env: Mapping[str, str], *, names_program: bool
) -> Agent:
    has_command = words is not None
    if words is None and not folders.replaces_consul:
        words = ["-server", "-bootstrap-expect=1", "-bind=127.0.0.1", "-client=0.0.0.0"]
        words.append(f"-data-dir={folders.home}")
    is_as_given = names_program and not folders.replaces_consul
    given_flags = split(flags(), words or ()).flags
    values: dict[str, Any] = values_of(flags(), given_flags)
    _warn_of_repeats(given_flags)
    paths = [Path(path) for path in values[PATHS]]
    named = {path.resolve() for path in paths}
    names_folder = folders.config.resolve() in named
    # Such a command may pick one file from a folder that has those of several agents.
    has_own_files = (is_as_given or (names_program and bool(paths))) and not names_folder
    added = [] if names_folder or has_own_files else [folders.config]
    last: list[Path] = []
    local = folders.local_config
    is_read = local.resolve() in named or (local.parent == folders.config and not has_own_files)
    if env.get("CONSUL_LOCAL_CONFIG") and not is_read:
        # a local.json that could not be replaced must not override the variable
        is_outdated = local.parent != folders.config and (folders.config / "local.json").exists()
        (last if is_outdated else added).append(local)
    settings = _read([*added, *paths, *last], values["config_format"])
    inline = _merge(
        sources.parse(text, source="-hcl", kind="hcl", warn=_ignore) for text in values["hcl"]
    )
    texts = [*_texts([settings, inline])]
    folders.choose_working_directory([*(words or ()), *texts])

    first = [f"-config-dir={path}" for path in added]
    if words is None:
        first += ["-server", "-client=0.0.0.0"]
        first += [flag for key, flag in SINGLE_SERVER.items() if lookup(settings, key) is None]
        data = _single_server_data(folders, env)
    elif given := values["data_dir"] or inline.get("data_dir"):
        data = Path(given)
    elif folders.replaces_consul:
        data = _data(settings.get("data_dir"), folders, env, has_own_files=has_own_files)
    elif env.get("CONSUL_DATA_DIR") and not is_as_given:
        data = folders.data
    else:
        data = Path(settings.get("data_dir") or folders.data)
    used = [data, *added, *paths, *_named_paths(texts)]
    refuse_bitnami_setup(folders, env, used, has_command=has_command)
    first.append(f"-data-dir={data}")
    is_server = words is None or _is_server(values["server"], inline, settings)
    takeover = [] if values["dev"] else _takeover_flags(data, is_server=is_server)
    if not is_as_given:
        first += _address_flags(env, keeps_loopback=words is None)
    if not (values["dev"] or takeover):
        refuse_consul_server_data(str(data), SystemDisk())  # before any owner changes
    whole = [*first, *(words or ()), *(f"-config-file={path}" for path in last), *takeover]
    return Agent(_without_overridden(whole), None if values["dev"] else data)


def _warn_of_repeats(given_flags: Iterable[GivenFlag]) -> None:
    """A compose file for Consul may repeat a flag, and must still start."""
    for target, count in Counter(given.target for given in given_flags).items():
        if target and count > 1:
            echo(f"==> The command repeats {target}; the last value counts.", err=True)


def _without_overridden(words: Sequence[str]) -> list[str]:
    """Keep the last occurrence of each single flag, since the agent refuses a repeated one."""
    line = split(flags(), words)
    last = {given.target: given for given in line.flags}
    kept = [given for given in line.flags if not given.target or last[given.target] is given]
    return [*(word for given in kept for word in given.words), *line.args]


def _is_server(flag: bool | None, *layers: Mapping[str, Any]) -> bool:
    given = (flag, *(layer.get("server") for layer in layers))
    return next((it in (True, "true") for it in given if it is not None), False)


def _takeover_flags(data: Path, *, is_server: bool) -> list[str]:
    """On Consul's volume, the agent gets a folder of its own, and copies Consul's registrations."""
    own, snapshot = data / ON_VOLUME, data / IMPORT_FILE
    is_consuls = owner_of(data / GOSSIP_LOG) is not None and owner_of(data / CHECKSUMS) is None
    if not (is_consuls or has_data(own)):
        return []
    flags = [f"-data-dir={own}", f"-consul-data-dir={data}"]
    if not is_server:
        return flags
    if owner_of(snapshot) is None and not has_data(own):
        save = command_line("consul snapshot save {}", snapshot)
        raise InvalidConfig(
            f'data_dir "{data}" belongs to a Consul server, and Lictor has not changed it. '
            f"To move the data, start Consul, and run `{save}` in each "
            "server's container. See docs/guides/containers.md#consuls-volumes."
        )
    return [*flags, f"-hcl=import_snapshot = {json.dumps(str(snapshot), ensure_ascii=False)}"]


def _texts(value: object) -> Iterator[str]:
    """The strings in settings, at any depth."""
    if isinstance(value, dict):
        value = list(value.values())
    if isinstance(value, list):
        for each in value:
            yield from _texts(each)
    elif isinstance(value, str):
        yield value


def _named_paths(texts: Iterable[str]) -> list[Path]:
    """The files that settings name, such as certificates."""
    return [Path(it) for it in texts if it.startswith("/") and os.path.isfile(it)]  # noqa: PTH113


def _single_server_data(folders: Folders, env: Mapping[str, str]) -> Path:
    """The default image keeps this server's data in ``/data``, whatever else is set."""
    if has_data(folders.home):
        return folders.home
    if has_data(folders.data) or env.get("CONSUL_DATA_DIR"):
        return folders.data
    return max(folders.data, folders.home, key=folders.mounts.storage)


def _data(
    configured: str | None, folders: Folders, env: Mapping[str, str], *, has_own_files: bool
) -> Path:
    """The volume, unless the ``data_dir`` of a file has data or keeps it just as long."""
    if not configured:
        return folders.data
    folder, storage = Path(configured), folders.mounts.storage
    if env.get("CONSUL_DATA_DIR"):
        return folder if has_data(folder) and not has_data(folders.data) else folders.data
    is_durable = storage(folder) >= max(storage(folders.data), Storage.ANONYMOUS_VOLUME)
    return folder if has_own_files or has_data(folder) or is_durable else folders.data


def _address_flags(env: Mapping[str, str], *, keeps_loopback: bool) -> Iterator[str]:
    for flag in ("bind", "client"):
        variable = f"CONSUL_{flag.upper()}"
        if text := env.get(variable):
            yield from text.split() if text.startswith("-") else [f"-{flag}={text}"]
        elif interface := env.get(f"{variable}_INTERFACE"):
            if interface not in dict(socket.if_nameindex()).values():
                raise Failure(f"==> This container has no network interface {interface}.")
            also = " 127.0.0.1" if keeps_loopback and flag == "client" and interface != "lo" else ""
            yield f'-{flag}={{{{ GetInterfaceIP "^{interface}$" }}}}{also}'


def _read(paths: Sequence[Path], config_format: str | None) -> dict[str, Any]:
    def read(path: Path) -> bytes:
        is_pipe = owner_of(path) is not None and path.is_fifo()
        return b"{}" if is_pipe else path.read_bytes()  # a pipe can be read only once

    layers = sources.collect(
        paths, config_format=config_format, read=read, names=os.listdir, warn=_ignore
    )
    return _merge(layer for _, layer in layers)


def _merge(layers: Iterable[dict[str, Any]]) -> dict[str, Any]:
    merged: dict[str, Any] = reduce(sources.merge, layers, {})
    migrate(merged, warn=_ignore)
    return merged


def _ignore(warning: str) -> None:
    """The agent shows the warnings."""
