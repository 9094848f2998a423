"""Builds the typed configuration from merged values: defaults, durations and addresses."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from lictor.registry.compat import durations
from lictor.registry.compat.error_text import problem_list
from lictor.registry.errors import InvalidConfig
from lictor.registry.model.server_tags import COMPATIBLE_VERSION

from . import definitions, raft_timing
from .addresses import MissingAddress, detect_advertised, expand, is_any, is_ip, listen_at, one_ip
from .agent import AgentConfig, Listen, Listeners, Timings
from .keys import Section, fields
from .legacy import lookup, put
from .schema import ListOf
from .templates import Interfaces, InvalidAddress, fill_for_other_host, stand_in_address

DEV: Final[Mapping[str, object]] = {
    "bind_addr": "127.0.0.1",
    "connect.enabled": True,
    "disable_anonymous_signature": True,
    "disable_keyring_file": True,
    "enable_debug": True,
    "gossip_lan.gossip_interval": "100ms",
    "gossip_lan.probe_interval": "100ms",
    "gossip_lan.probe_timeout": "100ms",
    "gossip_lan.suspicion_mult": 3,
    "gossip_wan.gossip_interval": "100ms",
    "gossip_wan.probe_interval": "100ms",
    "gossip_wan.probe_timeout": "100ms",
    "gossip_wan.suspicion_mult": 3,
    "log_level": "DEBUG",
    "ports.grpc": 8502,
    "server": True,
    "ui_config.enabled": True,
}
"""The defaults of dev mode; every source overrides them."""

_DEV_TIMINGS: Final = Timings(coordinate_update_period=0.1, flow_update_period=0.1)


def build(
    merged: dict[str, Any],
    *,
    dev: bool,
    hostname: str,
    interfaces: Interfaces | None,
    problems: Sequence[str],
) -> AgentConfig:
    """Builds the configuration. May modify ``merged``. ``problems`` were found in its sources.

    ``interfaces`` is ``None`` for another host, whose addresses get stand-ins.

    Raises:
        InvalidConfig: durations, addresses or ports are invalid; the message lists all of them.
    """
    _fill_in(merged, hostname=hostname)
    errors: list[str] = []
    config = _section(AgentConfig, merged, errors)
    services, checks = merged.get("services", []), merged.get("checks", [])
    errors += problems
    resolved = _Resolver(config, interfaces, errors).resolve()
    if errors:
        raise InvalidConfig(problem_list(errors))
    return msgspec.structs.replace(
        config,
        **resolved,
        dev=dev,
        has_default_policy=lookup(merged, "acl.default_policy") is not None,
        has_token_persistence=lookup(merged, "acl.enable_token_persistence") is not None,
        services=tuple(definitions.service(found) for found in services),
        checks=tuple(definitions.check(found) for found in checks),
        timings=_timings(config.performance.raft_multiplier, dev=dev),
    )


def duration_problems(settings: Mapping[str, Any], file: str) -> list[str]:
    """The invalid durations in the checks of one source. ``file`` is empty for a flag."""
    errors: list[str] = []
    for key, kind in (("services", definitions.SERVICE), ("checks", definitions.CHECK)):
        for name, text in definitions.durations(settings.get(key, []), ListOf(kind)):
            _duration(f"check[].{name}", text, errors)
    return [f"{file}: {each}" for each in errors] if file else errors


def _fill_in(merged: dict[str, Any], *, hostname: str) -> None:
    """Sets the defaults that depend on other settings, and normalizes values."""
    for path in ("datacenter", "primary_datacenter"):
        if path in merged:
            merged[path] = merged[path].lower()
    merged["node_name"] = merged.get("node_name") or hostname
    merged.setdefault("primary_datacenter", "")
    merged["primary_datacenter"] = merged["primary_datacenter"] or merged.get("datacenter", "dc1")
    merged["version"] = merged.get("version") or COMPATIBLE_VERSION
    server = bool(merged.get("server"))
    merged.setdefault("leave_on_terminate", not server)
    merged.setdefault("skip_leave_on_interrupt", server)
    if merged.get("bootstrap_expect") == 1:
        merged["bootstrap"], merged["bootstrap_expect"] = True, 0
    if lookup(merged, "ui_config.dir"):
        put(merged, "ui_config.enabled", True)  # noqa: FBT003 - the setting's value
    for name, value in (lookup(merged, "tls.defaults") or {}).items():
        for path in (f"tls.{interface}.{name}" for interface in ("internal_rpc", "https", "grpc")):
            if lookup(merged, path) is None:
                put(merged, path, value)
    if lookup(merged, "auto_encrypt.allow_tls"):
        put(merged, "connect.enabled", True)  # noqa: FBT003 - the setting's value
    if lookup(merged, "auto_encrypt.tls"):
        put(merged, "tls.internal_rpc.verify_outgoing", True)  # noqa: FBT003 - likewise
    _fill_in_local_limit(merged)
    _fill_in_hold(merged)
    _fold_numbers(merged)


def _fill_in_hold(merged: dict[str, Any]) -> None:
    """By default, a request waits for a leader for longer than an election takes."""
    multiplier = lookup(merged, "performance.raft_multiplier")
    if multiplier is not None and lookup(merged, "performance.rpc_hold_timeout") is None:
        hold = raft_timing.max_election_timeout(multiplier) + raft_timing.HOLD_MARGIN
        put(merged, "performance.rpc_hold_timeout", durations.format(hold))


def _fill_in_local_limit(merged: dict[str, Any]) -> None:
    """A limit that is set for every address binds the agent's own host too."""
    per_client = lookup(merged, "limits.http_max_conns_per_client")
    if per_client is not None and lookup(merged, "limits.http_max_conns_per_local_client") is None:
        put(merged, "limits.http_max_conns_per_local_client", per_client)


def _fold_numbers(merged: dict[str, Any]) -> None:
    """Normalizes "disabled" and "unlimited" to -1."""
    for name, port in (lookup(merged, "ports") or {}).items():
        if port <= 0 and not name.endswith("_port"):
            put(merged, f"ports.{name}", -1)
    if (lookup(merged, "limits.rpc_rate") or 0) < 0:
        put(merged, "limits.rpc_rate", -1.0)


def _section[SectionT: Section](
    section: type[SectionT], values: Mapping[str, Any], errors: list[str], prefix: str = ""
) -> SectionT:
    found: dict[str, Any] = {}
    for field in fields(section):
        if field.name not in values:
            continue
        value, path = values[field.name], prefix + field.name
        if field.section is not None:
            found[field.name] = _section(field.section, value, errors, f"{path}.")
            continue
        match field.kind:
            case "duration":
                found[field.name] = _duration(path, value, errors)
            case "durations":
                found[field.name] = {
                    name: _duration(f"{path}[{name}]", text, errors) for name, text in value.items()
                }
            case "strings" | "objects":
                found[field.name] = tuple(value)
            case _:
                found[field.name] = value
        if prefix == "ports." and value > 65_535:
            errors.append(f"{path} is {value}, but the highest port is 65535")
    return section(**found)


def _duration(path: str, text: str, errors: list[str]) -> float:
    try:
        return durations.parse(text)
    except durations.InvalidDuration as error:
        errors.append(f"{path}: {error}")
        return 0.0


def _timings(multiplier: int, *, dev: bool) -> Timings:
    timeout = raft_timing.election_timeout(multiplier)
    return msgspec.structs.replace(
        _DEV_TIMINGS if dev else Timings(),
        raft_heartbeat_timeout=timeout,
        raft_election_timeout=timeout,
    )


_JOINS: Final = ("retry_join", "retry_join_wan", "start_join", "start_join_wan")


def _address_error(setting: str) -> type[InvalidConfig]:
    """The error for a setting that gave no address. A template may give one later."""
    return MissingAddress if "{{" in setting else InvalidConfig


class _Resolver:
    """Resolves the addresses of one configuration to IP addresses."""

    def __init__(
        self, config: AgentConfig, interfaces: Interfaces | None, errors: list[str]
    ) -> None:
        self._config = config
        self._is_other_host = interfaces is None
        self._interfaces: Interfaces = interfaces or tuple
        self._errors = errors

    def resolve(self) -> dict[str, Any]:
        """The configuration's computed address fields."""
        config, ports = self._config, self._config.ports
        bind = self._bind()
        lan = self._advertised(bind)
        wan = self._one("advertise_addr_wan") or lan
        clients = self._ips("client_addr", config.client_addr)
        return {
            "bind_addr": bind,
            "advertise_lan": lan,
            "advertise_wan": wan,
            "client_addrs": tuple(clients),
            "tagged_addresses": self._tagged(lan, wan),
            "recursors": self._each("recursors"),
            **{path: self._each(path) for path in _JOINS},
            "listeners": Listeners(
                dns=self._listen("dns", clients),
                http=self._listen("http", clients),
                https=self._listen("https", clients),
                grpc=self._listen("grpc", clients),
                grpc_tls=self._listen("grpc_tls", clients),
                rpc=Listen(bind, ports.server),
                serf_lan=Listen(self._one("serf_lan") or bind, ports.serf_lan),
                serf_wan=(
                    Listen(self._one("serf_wan") or bind, ports.serf_wan)
                    if ports.serf_wan > 0
                    else None
                ),
            ),
        }

    def _each(self, path: str) -> tuple[str, ...]:
        """Resolves a list of addresses; a template may expand to several."""
        given: tuple[str, ...] = getattr(self._config, path)
        if path in _JOINS:  # a join address may be an expression that contains spaces
            filled = [self._expand(path, text) if "{{" in text else [text] for text in given]
        else:
            filled = [self._expand(path, text) for text in given]
        return tuple(address for addresses in filled for address in addresses)

    def _with_stand_ins(self, path: str, text: str) -> str:
        if not self._is_other_host:
            return text
        return fill_for_other_host(text, is_ipv6=path.endswith("_ipv6"))

    def _expand(self, path: str, text: str) -> list[str]:
        try:
            return expand(self._with_stand_ins(path, text), self._interfaces)
        except InvalidAddress as error:
            self._errors.append(f"{path}: {error}")
            return []

    def _bind(self) -> str:
        text = self._config.bind_addr
        found = self._expand("bind_addr", text)
        if any(address.startswith("unix://") for address in found):
            raise InvalidConfig("bind_addr takes an IP address, not a Unix socket")
        if len(found) > 1:
            raise InvalidConfig(
                "bind_addr takes one address; to serve clients on several, set client_addr"
            )
        if not found and not self._errors:
            raise _address_error(text)(
                "bind_addr has no address; give one, or leave the setting out"
            )
        return self._checked("bind_addr", found)

    def _checked(self, path: str, found: list[str]) -> str:
        if not found or not is_ip(found[0]):
            self._errors.extend(f'{path}: "{address}" is not an IP address' for address in found)
            return "0.0.0.0"  # noqa: S104 - a placeholder until the errors are raised
        return found[0]

    def _one(self, path: str) -> str:
        """A setting's address; empty if it is unset or invalid, which is recorded as an error."""
        text: str = getattr(self._config, path)
        if text.startswith("unix://"):
            self._errors.append(f"{path} takes an IP address, not a Unix socket")
            return ""
        try:
            return one_ip(self._with_stand_ins(path, text), self._interfaces)
        except InvalidAddress as error:
            self._errors.append(f"{path}: {error}")
            return ""

    def _ips(self, path: str, text: str) -> list[str]:
        found = self._expand(path, text)
        if any(address.startswith("unix://") for address in found):
            self._errors.append(f"{path} takes an IP address, not a Unix socket")
            return []
        self._errors.extend(
            f'{path}: "{address}" is not an IP address' for address in found if not is_ip(address)
        )
        return [address for address in found if is_ip(address)]

    def _listen(self, name: str, clients: list[str]) -> tuple[Listen, ...]:
        path, text = f"addresses.{name}", getattr(self._config.addresses, name)
        addresses = self._expand(path, text) or clients
        for address in addresses:
            if address.startswith("unix://"):
                if name == "dns":
                    raise InvalidConfig("addresses.dns takes IP addresses, not a Unix socket")
            elif not is_ip(address):
                self._errors.append(f'{path}: "{address}" is not an IP address')
        return listen_at(addresses, getattr(self._config.ports, name))

    def _advertised(self, bind: str) -> str:
        families = self._one("advertise_addr_ipv4"), self._one("advertise_addr_ipv6")
        lan = self._one("advertise_addr")
        if not lan and not self._config.advertise_addr:
            lan = families[0] or families[1]
        if lan or self._errors:
            return lan or bind
        if not is_any(bind):
            return bind
        if self._is_other_host:
            return stand_in_address(bind, is_ipv6=":" in bind)
        try:
            return detect_advertised(bind, self._interfaces)
        except InvalidAddress as error:
            raise _address_error(self._config.advertise_addr)(str(error)) from error

    def _tagged(self, lan: str, wan: str) -> dict[str, str]:
        tagged = {"lan": lan, "wan": wan}
        for network, address, setting in (
            ("lan", lan, "advertise_addr"),
            ("wan", wan, "advertise_addr_wan"),
        ):
            tagged[f"{network}_{'ipv6' if ':' in address else 'ipv4'}"] = address
            for family in ("ipv4", "ipv6"):
                if explicit := self._one(f"{setting}_{family}"):
                    if (":" in explicit) != (family == "ipv6"):
                        raise InvalidConfig(
                            f"{setting}_{family} has an address of the other IP version"
                        )
                    tagged[f"{network}_{family}"] = explicit
        return dict(sorted((self._config.tagged_addresses | tagged).items()))
