"""Checks a loaded configuration as starting an agent would, without binding or writing anything.

``lictor validate``, the start of an agent and a reload all run it, so they cannot disagree. Each
check is the function that the agent itself uses for that setting.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import closing
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

from lictor.registry.agent.identity import configured_definitions, configured_identity
from lictor.registry.agent.mesh.sidecar import with_sidecar
from lictor.registry.agent.registrations import validate_configured
from lictor.registry.config import AgentConfig, InvalidConfig
from lictor.registry.config.cloud_join import PROVIDERS, parse_query
from lictor.registry.config.consul_directory import refuse_consul_server_data
from lictor.registry.config.ignored_settings import no_effect
from lictor.registry.config.keys import OBSOLETE
from lictor.registry.config.startup_checks import check_start
from lictor.registry.config_entries.bootstrap import bootstrap_commands
from lictor.registry.errors import RegistryError
from lictor.registry.rpc.tls import Security
from lictor.runtime.os_text import open_error
from lictor.runtime.system import SystemDisk

from .logs.syslog import FACILITIES
from .options import recursors, sinks, ui_files
from .unix_socket import permissions

NO_ENVOY_EXTRA: Final = "Lictor is installed without the extra `envoy`"


def check_settings(config: AgentConfig, *, is_other_host: bool = False) -> None:
    """Check what needs no file. Another host may have other extras. Raises InvalidConfig."""
    check_start(config)
    for query in filter(None, map(parse_query, (*config.retry_join, *config.retry_join_wan))):
        if not is_other_host and find_spec(PROVIDERS[query.provider].module) is None:
            name = query.provider
            raise InvalidConfig(f"provider={name} needs the extra lictor[{name}]")
    recursors(config)
    sinks(config)
    if config.server:
        bootstrap_commands(config.config_entries.bootstrap)
        _check_ca(config)
    if config.enable_syslog and config.syslog_facility.upper() not in FACILITIES:
        raise InvalidConfig(
            f'syslog_facility is "{config.syslog_facility}"; use a name such as LOCAL0 or DAEMON'
        )
    try:
        identity = configured_identity(config, node_id=config.node_id)
        validate_configured(identity, *configured_definitions(config))
    except RegistryError as error:
        raise InvalidConfig(str(error)) from error
    if config.watches:
        from .watch_handlers import watches_of  # few agents have any

        watches_of(config, config.listeners.http, config.listeners.https)


def _check_ca(config: AgentConfig) -> None:
    connect = config.connect
    if connect.enabled and connect.ca_provider not in ("", "consul"):
        from lictor.registry.server.ca.validation import checked  # loads OpenSSL

        try:
            checked(connect.ca_provider, connect.ca_config)
        except RegistryError as error:
            raise InvalidConfig(f"connect.ca_config: {error}") from error


def check_host(config: AgentConfig) -> None:
    """Check the files, users and groups that the configuration names. Raises InvalidConfig."""
    with closing(SystemDisk()) as disk:
        Security(config.tls, datacenter=config.datacenter, domain=config.domain, disk=disk)
        if config.server and not config.dev:
            refuse_consul_server_data(config.data_dir, disk)
    ui_files(config)
    if any(address.is_unix for address in (*config.listeners.http, *config.listeners.https)):
        permissions(config.unix_sockets)


def check_consul_directory(config: AgentConfig) -> None:
    """Check ``consul_data_dir``, whose agent may still run. Raises InvalidConfig."""
    if not config.consul_data_dir:
        return
    from lictor.registry.agent.takeover.swap import check_takeover  # only during a migration

    with closing(SystemDisk()) as disk:
        try:
            check_takeover(config, disk)
        except OSError as error:
            raise InvalidConfig(open_error(error, str(error.filename))) from error


def has_envoy_extra() -> bool:
    """Whether the packages that serve the gRPC ports are installed."""
    return all(map(find_spec, ("grpc", "xds", "xxhash")))


def host_warnings(config: AgentConfig) -> Iterator[str]:
    """What an agent on this host would turn off at its start."""
    for name in ("grpc", "grpc_tls"):
        if getattr(config.listeners, name) and not has_envoy_extra():
            yield f"xDS is not served on ports.{name}: {NO_ENVOY_EXTRA}"


def snapshot_warnings(config: AgentConfig) -> Iterator[str]:
    """Why this process could not save scheduled snapshots, which it tries only as the leader."""
    if config.server and config.snapshot_agent.local_storage.path:
        path = Path(config.snapshot_agent.local_storage.path).absolute()
        existing = next(each for each in (path, *path.parents) if os.access(each, os.F_OK))
        if not os.access(existing, os.W_OK | os.X_OK):
            yield (
                f"scheduled snapshots will fail: {path} is not writable. Under systemd, run "
                "`lictor install`, or add it to ReadWritePaths."
            )


def _ca_warnings(provider: str, given: Mapping[str, Any]) -> Iterator[str]:
    from lictor.registry.server.ca.config import NAMES, plain
    from lictor.registry.server.ca.validation import checked  # loads OpenSSL

    known = set(map(plain, NAMES))
    for key in given:
        if plain(key) not in known:
            yield no_effect(f"connect.ca_config.{key}", "No CA provider has this key.")
        elif plain(key) == "rotationperiod":
            yield no_effect(f"connect.ca_config.{key}", OBSOLETE.help)
    try:
        checked(provider, given)
    except RegistryError as error:  # a cluster that has a CA does not read these settings
        yield f"connect.ca_config: a new cluster cannot create its CA: {error}"


def startup_warnings(config: AgentConfig) -> Iterator[str]:
    """Warnings that need more than the configuration package knows."""
    if config.server and config.connect.enabled and config.connect.ca_config:
        yield from _ca_warnings(config.connect.ca_provider or "consul", config.connect.ca_config)
    services, checks = configured_definitions(config)
    known = {each.instance_id for service in services for each in with_sidecar(service)}
    for check in checks:
        if check.service_id and check.service_id not in known:
            yield (
                f'check "{check.name}": no service "{check.service_id}" is defined in these files. '
                "The agent will not start unless it was registered over HTTP before."
            )
