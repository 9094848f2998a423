"""Decides the changes that install or uninstall a host. Sans-IO.

Invariants
    I1  A plan has only what the host lacks, so the same command completes an interrupted run.
    I2  Only generated files are replaced or removed: no configuration, token or data.
    I3  A running member is not restarted.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from lictor.cli.commands.init.inventory import LOOPBACK
from lictor.client.http.settings import DEFAULT_ADDRESS
from lictor.process.errors import Failure
from lictor.registry.config import AgentConfig, Listen
from lictor.registry.config.addresses import is_any
from lictor.run.sidecar_users import PROXY_USER
from lictor.shell import command_line

from . import layout, templates
from .changes import (
    Bootstrap,
    Change,
    CreateSecrets,
    MakeDirectory,
    MoveData,
    Remove,
    Run,
    Start,
    Write,
    systemctl,
)
from .facts import Facts, Request
from .layout import AGENT_UNIT, CONFIG, DATA, DNS_UNIT, NAMES_UNIT, SNAPSHOTS, UNITS, USER
from .rules import Source, first_server

_MESH_FLAG: Final = re.compile(
    rb"""^\s*OPTIONS=(.*[\s"'])?--?mesh(=(1|t|T|true|True|TRUE))?([\s"']|$)""", re.MULTILINE
)
"""The same test as the condition of the unit ``lictor-sync-proxy``."""


def plan_install(
    request: Request, facts: Facts, source: Source, config: AgentConfig
) -> list[Change]:
    """The changes, in order, for an agent with ``config``. Raises Failure."""
    is_new = source is Source.NEW_CLUSTER
    changes: list[Change] = [
        *_users(facts),
        *_private_directories(facts),
        *_shared_directories(facts),
    ]
    if facts.unfinished is None and layout.INIT_DIRECTORY in facts.directories:
        changes.append(Remove(layout.INIT_DIRECTORY))
    if is_new:  # first, since it marks the other files as those of an unfinished run
        is_resumed = facts.unfinished is not None
        changes.append(CreateSecrets(first_server(request, facts), is_resumed, request.backup))
    changes += _configuration(facts)
    if facts.folder_data:
        changes.append(MoveData(facts.folder_data, facts.data_dir))
    for path, text in missing_settings(request, facts, source, is_server=config.server).items():
        changes.append(Write(path, text.encode(), 0o640, USER))
    changes += _agent_directories(facts, config)
    units = list(_units(facts, config))
    changes += units
    if units or any(facts.unit(it).needs_reload for it in (AGENT_UNIT, DNS_UNIT, layout.SYNC_UNIT)):
        changes.append(systemctl("daemon-reload"))
    if is_new:
        changes.append(Bootstrap(facts.data_dir))
    if facts.consul is None:  # or else the swap starts it
        changes += _activation(facts, AGENT_UNIT, restart=is_new)
    if not resolver_obstacle(facts, config):
        is_changed = any(isinstance(it, Write) and it.path.name == DNS_UNIT for it in units)
        changes += _activation(facts, DNS_UNIT, restart=is_changed)
        if not (facts.unit(NAMES_UNIT).is_enabled or facts.unit(NAMES_UNIT).is_masked):
            changes.append(systemctl("enable", NAMES_UNIT))
    return [*changes, *_sync_restart(facts, units)]


def plan_uninstall(files: Mapping[Path, bytes], links: Sequence[str] = ()) -> list[Change]:
    """The changes that stop and remove the generated units among ``files``, and their link."""
    own = [path for path, content in sorted(files.items()) if templates.is_generated(content)]
    changes: list[Change] = []
    if names := [path.name for path in own if path.parent == UNITS]:
        # Services deregister as they stop, so the agent goes last.
        if others := [it.replace("@.", "@*.") for it in names if it != AGENT_UNIT]:
            changes.append(systemctl("stop", *others))
        if AGENT_UNIT in names:
            changes.append(systemctl("stop", AGENT_UNIT))
        changes.append(systemctl("disable", *names))
    if UNITS / DNS_UNIT in own and layout.DNS_LINK in links:
        changes.append(Run(("ip", "link", "delete", layout.DNS_LINK)))
    if own:
        changes += [*map(Remove, own), systemctl("daemon-reload")]
    return changes


def missing_settings(
    request: Request, facts: Facts, source: Source, *, is_server: bool
) -> dict[Path, str]:
    """The configuration files that the host needs and lacks."""
    is_enrolled = source is not Source.EXISTING or facts.is_enrolled
    values = {}
    if is_enrolled or Path(facts.given.get("data_dir", "")) != facts.data_dir:
        values["data_dir"] = str(facts.data_dir)
    if "bind_addr" in request.settings:
        values["bind_addr"] = request.settings["bind_addr"]
    if is_enrolled and "enroll_file" not in facts.given:
        values["enroll_file"] = str(facts.data_dir / "invitation")
    is_ours = is_enrolled or facts.is_from_init or facts.consul is not None
    snapshots = is_server and is_ours and "snapshot_agent" not in facts.given
    defaults = {layout.DEFAULTS: templates.DEFAULT_SNAPSHOTS} if snapshots else {}
    files = defaults | ({layout.SETTINGS: templates.settings(values)} if values else {})
    if facts.consul:
        files = defaults | {CONFIG / name: text for name, text in facts.consul.settings.items()}
    return {path: text for path, text in files.items() if path not in facts.files}


def resolver_obstacle(facts: Facts, config: AgentConfig) -> str:
    """Why the host's resolver stays as it is; empty if it gets the agent's domain."""
    if facts.consul:
        return "it keeps the set-up that it had for Consul"
    if not config.listeners.dns:
        return "the agent serves no DNS"
    if not facts.unit(layout.RESOLVED_UNIT).is_active:
        return "systemd-resolved does not run"
    if facts.unit(DNS_UNIT).is_masked:
        return f"{DNS_UNIT} is masked"
    return "" if facts.has_iproute2 else "the program `ip` of iproute2 is missing"


def notes(facts: Facts, config: AgentConfig, changes: Sequence[Change]) -> Iterator[str]:
    """What the operator must know about the things that ``changes`` leave alone."""
    for path, content in facts.folder_files.items():
        if facts.files.get(path, content) != content:
            yield f"Kept {path}, which differs from the folder's file."
    for name in facts.shipped_units:
        if _is_foreign(facts, UNITS / name):
            yield f"Kept {UNITS / name}, which `lictor install` did not write."
    for path, group in layout.SHARED_CONFIG.items():
        if (found := facts.directories.get(path)) and found.names and found.mode & 0o001:
            yield (
                f"{path} was open to all users, so replace any token in it. A program that "
                f"reads a file there needs its own copy, unless it has the group {group}."
            )
    if config.server and not config.snapshot_agent.local_storage.path:
        yield "This server saves no snapshots. See docs/guides/snapshots.md#scheduled-snapshots."
    if (obstacle := resolver_obstacle(facts, config)) and not facts.consul:
        yield (
            f"The resolver is not set up for .{config.domain.strip('.')} names, because "
            f"{obstacle}. See docs/guides/dns.md#make-consul-names-resolve."
        )
        if config.listeners.dns and not facts.unit(layout.RESOLVED_UNIT).is_active:
            yield from resolved_steps(facts.resolv_conf)
    yield from _restart_notes(facts, changes)


def resolved_steps(resolv_conf: str) -> Iterator[str]:
    """How to get systemd-resolved, whose package discards the settings of ``resolv_conf``."""
    rows = [re.split(r"[#;]", line)[0].split() for line in resolv_conf.splitlines()]
    rows = [row for row in rows if len(row) > 1]
    servers = [row[1] for row in rows if row[0] == "nameserver"]
    searches = [row[1:] for row in rows if row[0] in {"search", "domain"}] or [[]]
    if any(it.startswith("127.") or it == "::1" for it in servers):
        return  # the host has a resolver of its own, which can forward the domain
    lines = ("[Resolve]", f"DNS={' '.join(servers)}", f"Domains={' '.join(searches[-1])}")
    path = Path("/etc/systemd/resolved.conf.d/servers.conf")
    yield "On Debian 12 or later, these commands set it up, and keep this host's name servers:"
    yield command_line("  mkdir -p {}", path.parent)
    yield command_line("  (echo {}; echo {}; echo {}) > {}", *lines, path)
    yield "  apt-get install -y systemd-resolved"
    yield "  lictor install"


def _restart_notes(facts: Facts, changes: Sequence[Change]) -> Iterator[str]:
    written = (it.path for it in changes if isinstance(it, Write))
    inputs = (CONFIG, UNITS / AGENT_UNIT, layout.DROP_IN)
    is_affected = any(path.is_relative_to(it) for path in written for it in inputs)
    is_running = facts.unit(AGENT_UNIT).is_active
    if is_affected and is_running and Start(AGENT_UNIT) not in changes:  # I3
        yield "The agent uses the new files after `systemctl restart lictor`."
    replaced = {it.path.name for it in changes if isinstance(it, Write) and it.path in facts.files}
    if replaced & (facts.shipped_units.keys() - {AGENT_UNIT, layout.SYNC_PROXY_UNIT}):
        yield "Running proxies use the new units after a reload, and `lictor-run@` after a restart."
    if layout.SYNC_PROXY_UNIT in replaced and facts.unit(layout.SYNC_PROXY_UNIT).is_active:
        yield (
            "The containers' proxy uses its new unit after `systemctl restart lictor-sync-proxy`,"
            " which ends their connections."
        )


def local(listeners: Sequence[Listen]) -> Listen:
    """Where this host reaches one of ``listeners``, preferably on loopback."""
    found = [Listen(LOOPBACK, it.port) if it.port and is_any(it.host) else it for it in listeners]
    return min(found, key=lambda it: it.host != LOOPBACK)


def _users(facts: Facts) -> Iterator[Change]:
    for name, home in ((USER, str(DATA)), (PROXY_USER, "/nonexistent")):
        if name not in facts.groups:
            yield Run(("groupadd", "--system", name))
        if name not in facts.users:
            shell = "/usr/sbin/nologin"
            yield Run(("useradd", "--system", "-g", name, "-d", home, "-s", shell, name))


def _private_directories(facts: Facts) -> Iterator[Change]:
    for path in (layout.OPERATOR, layout.RUN_CONFIG):
        if (found := facts.directories.get(path)) is None:
            yield MakeDirectory(path, 0o700)
        elif found.owner != "root":
            raise Failure(f"Error: {path} is for root's tokens, but belongs to {found.owner}")
        elif found.mode & 0o077:
            yield Run(("chmod", "700", str(path)))


def _shared_directories(facts: Facts) -> Iterator[Change]:
    for path, group in layout.SHARED_CONFIG.items():
        if (found := facts.directories.get(path)) is None:
            yield MakeDirectory(path, 0o2750, group=group)
        elif path != CONFIG and found.owner == "root" and not found.mode & 0o077:
            continue  # stricter, and enough for the files that systemd reads
        elif (found.owner, found.group, found.mode) != ("root", group, 0o2750):
            yield Run(("chown", f"root:{group}", str(path)))
            yield Run(("chmod", "2750", str(path)))


def _configuration(facts: Facts) -> Iterator[Change]:
    if paths := tuple(map(str, facts.unreadable)):
        yield Run(("chgrp", USER, *paths))
        yield Run(("chmod", "g+rX", *paths))
    # Certificates go before the settings that name them.
    for path in sorted(facts.folder_files, key=lambda it: (it.parent == CONFIG, it)):
        if path not in facts.files:
            yield Write(path, facts.folder_files[path], 0o640, USER)


def _writable(facts: Facts, config: AgentConfig) -> list[Path]:
    """The data directory, and a server's directory of snapshots."""
    snapshots = Path(config.snapshot_agent.local_storage.path or SNAPSHOTS)
    is_separate = config.server and not snapshots.is_relative_to(facts.data_dir)
    return [facts.data_dir, snapshots] if is_separate else [facts.data_dir]


def _agent_directories(facts: Facts, config: AgentConfig) -> Iterator[Change]:
    user = facts.agent_user
    for path in _writable(facts, config):
        if not path.is_absolute() or layout.is_hidden(path):
            raise Failure(f"Error: the unit cannot use {path}; configure a directory in /var/lib")
        found = facts.directories.get(path)
        chown = Run(("chown", "-R", f"{user}:{USER}", f"{path}/"))
        if path == facts.data_dir and facts.folder_data:
            yield chown
        elif found is None:
            yield MakeDirectory(path, 0o700, user, USER)
        elif found.owner != user:
            others = [it for it in found.names - {"lost+found", "host"} if ".snap" not in it]
            if others and path not in {DATA, SNAPSHOTS} and "node-id" not in others:
                raise Failure(f"Error: {path} has other files; give the agent its own directory")
            yield from (Run(("chmod", "700", str(path))), chown)
        elif found.mode & 0o007:
            yield Run(("chmod", "o=", str(path)))


def _units(facts: Facts, config: AgentConfig) -> Iterator[Change]:
    desired = {
        UNITS / name: templates.unit(text, facts.program)
        for name, text in facts.shipped_units.items()
    }
    if facts.consul:
        desired[UNITS / AGENT_UNIT] = templates.in_place_of(
            facts.consul, desired[UNITS / AGENT_UNIT]
        )
    if not resolver_obstacle(facts, config):
        domains = filter(None, (config.domain, config.alt_domain))
        desired[UNITS / DNS_UNIT] = templates.dns_unit(local(config.listeners.dns), domains)
        desired[UNITS / NAMES_UNIT] = templates.names_unit(config.domain)
    if extra := [path for path in _writable(facts, config) if path not in {DATA, SNAPSHOTS}]:
        desired[layout.DROP_IN] = templates.drop_in(extra)
    if any(local([it]).text == DEFAULT_ADDRESS for it in config.listeners.http):
        desired[layout.DEFAULT_MARKER] = templates.DEFAULT_MARKER
    for path in (layout.DROP_IN, layout.DEFAULT_MARKER):
        if path not in desired and templates.is_generated(facts.files.get(path, b"")):
            yield Remove(path)
    for path, text in desired.items():
        if facts.files.get(path) != text.encode() and not _is_foreign(facts, path):
            yield Write(path, text.encode())


def _is_foreign(facts: Facts, path: Path) -> bool:
    return path in facts.files and not templates.is_generated(facts.files[path])


def _activation(facts: Facts, name: str, *, restart: bool) -> Iterator[Change]:
    if not facts.unit(name).is_enabled:
        yield systemctl("enable", name)
    if restart or not facts.unit(name).is_active:
        yield Start(name)


def _sync_restart(facts: Facts, units: Sequence[Change]) -> Iterator[Change]:
    """Restart a Docker sync that runs under a former unit, or without the proxy that it needs."""
    is_changed = any(isinstance(it, Write) and it.path.name == layout.SYNC_UNIT for it in units)
    has_mesh = _MESH_FLAG.search(facts.files.get(layout.SYNC_SETTINGS, b"")) is not None
    proxy = facts.unit(layout.SYNC_PROXY_UNIT)
    lacks_proxy = has_mesh and not (proxy.is_active or proxy.is_masked)  # I1
    if facts.unit(layout.SYNC_UNIT).is_active and (is_changed or lacks_proxy):
        yield Start(layout.SYNC_UNIT)  # which starts the proxy, and ends no connection
