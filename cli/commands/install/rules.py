"""Decides how a host gets its credentials, or refuses the request. Sans-IO.

Invariants
    I1  Only a host without a trace of a cluster bootstraps an empty one.
    I2  Data is never started with the credentials of another cluster.
"""

from __future__ import annotations

from enum import Enum, auto
from ipaddress import ip_address
from typing import Final

from lictor.cli.commands.init.inventory import HTTPS_PORT, HostSpec, parse_host
from lictor.cli.commands.init.plan import HOST_FILES
from lictor.process.errors import Failure
from lictor.registry.config.addresses import is_ip, is_private, one_ip
from lictor.registry.config.legacy import lookup
from lictor.registry.hosts.invitation_text import InvitationText

from .facts import Facts, Request
from .layout import AGENT_UNIT, CONFIG, MANAGEMENT_TOKEN, OPERATOR, RESTORED, SETTINGS, UNITS
from .templates import is_generated

_BOOTSTRAP_SETTINGS: Final = ("bootstrap", "bootstrap_expect")
_CLUSTER_SETTINGS: Final = (
    *_BOOTSTRAP_SETTINGS,
    *("retry_join", "start_join", "encrypt", "encrypt_file", "tls", "acl.tokens"),
    *("enroll_file", "domain"),
)
_REJOIN: Final = (
    "To rejoin, run `lictor host remove NAME` and `lictor host invite` on another host, and then "
    "`lictor install -enroll-file=FILE` here."
)


class Source(Enum):
    """Where the host's credentials come from."""

    NEW_CLUSTER = auto()
    INVITATION = auto()
    EXISTING = auto()


def choose_source(request: Request, facts: Facts) -> Source:
    """The source for ``request``. Raises Failure if the host cannot be installed so."""
    _check_unit(facts)
    if facts.copy_refusal:
        raise Failure(f"Error: {facts.copy_refusal}")
    if facts.credentials is not None and facts.credentials.is_removed:
        raise Failure(
            "Error: this host was removed from its cluster",
            f"Empty {facts.data_dir}, and enroll it with a new invitation.",
        )
    has_begun = facts.has_data or facts.unfinished is not None
    if request.backup and has_begun and facts.files.get(RESTORED) != request.backup.digest:
        raise _has_data(facts, "a cluster that was not rebuilt from this file")
    if facts.unfinished is not None:
        if request.invitation or request.folder:
            raise Failure(
                "Error: `lictor install -new-cluster` has not finished on this host; run it again",
                _start_over(facts),
            )
        source = Source.NEW_CLUSTER
    elif request.new_cluster:
        source = _for_new_cluster(facts, restores=request.backup is not None)
    elif request.invitation:
        source = _for_invitation(request.invitation, facts)
    else:
        _check_existing(request, facts)
        source = Source.EXISTING
    _check_flags(request, facts)
    return source


def first_server(request: Request, facts: Facts) -> HostSpec:
    """This host as the first server. Raises Failure or InvalidAddress."""
    if facts.unfinished is not None:
        return facts.unfinished
    given = {**facts.given, **request.settings}
    name = given.get("node_name") or facts.hostname.partition(".")[0].lower()
    address = one_ip(given.get("bind_addr", ""), lambda: facts.addresses) or _only_address(facts)
    datacenter = given.get("datacenter", "dc1").lower()
    try:
        return parse_host(f"{name}={address}", datacenter=datacenter, is_server=True)
    except Failure as error:
        raise Failure(error.message, "Choose it with -node, -bind or -datacenter.") from error


def _only_address(facts: Facts) -> str:
    usable = _usable_addresses(facts)
    private = [each for each in usable if ":" not in each and is_private(each)]
    if len(private) != 1:
        count = "several private IPv4 addresses" if private else "no private IPv4 address"
        raise Failure(
            f"Error: this host has {count}. Name the address that the other hosts reach:",
            *(f"  -bind={address}  ({interface})" for address, interface in usable.items()),
        )
    return private[0]


def _usable_addresses(facts: Facts) -> dict[str, str]:
    """The interface of each address that another host may reach."""
    parsed = ((ip_address(each.address), each.interface) for each in facts.addresses)
    return {str(ip): name for ip, name in parsed if not (ip.is_loopback or ip.is_link_local)}


def _check_unit(facts: Facts) -> None:
    path = UNITS / AGENT_UNIT
    if facts.unit(AGENT_UNIT).is_masked:
        raise Failure(f"Error: {AGENT_UNIT} is masked; run `systemctl unmask lictor`")
    if path in facts.files and not is_generated(facts.files[path]):
        raise Failure(
            f"Error: `lictor install` did not write {path}",
            f"Move your changes to {CONFIG} or to `systemctl edit lictor`, and delete the file.",
        )


def _check_flags(request: Request, facts: Facts) -> None:
    bind = request.settings.get("bind_addr", "")
    usable = _usable_addresses(facts)
    if bind and not (is_ip(bind) and str(ip_address(bind)) in usable):
        raise Failure(f"Error: -bind must be one of this host's addresses: {', '.join(usable)}")
    for name, value in request.settings.items():
        if facts.given.get(name, value) != value:
            raise Failure(f'Error: {name} is "{facts.given[name]}" in {CONFIG}; change it there')
    if bind and SETTINGS in facts.files and "bind_addr" not in facts.given:
        raise Failure(f"Error: this host has its settings already; set bind_addr in {SETTINGS}")


def _for_new_cluster(facts: Facts, *, restores: bool) -> Source:
    if facts.has_data:
        is_first = facts.is_enrolled and facts.credentials and facts.credentials.adopted_key_id
        if is_first and UNITS / AGENT_UNIT in facts.files:
            return Source.EXISTING
        raise _has_data(facts, "a cluster")
    if not restores and (SETTINGS in facts.files or MANAGEMENT_TOKEN in facts.files):  # I1
        raise _lost_data(facts)
    kept = ("enroll_file",) if restores else ()  # of a server that has lost only its data
    found = [it for it in _CLUSTER_SETTINGS if it not in kept and lookup(facts.given, it)]
    found += [name for name in HOST_FILES if CONFIG / name in facts.files]
    required = {"server": True, "acl.enabled": True, "ports.https": HTTPS_PORT}
    found += [it for it, value in required.items() if lookup(facts.given, it) not in (None, value)]
    if found:
        raise Failure(
            f"Error: -new-cluster cannot use these in {CONFIG}: {', '.join(found)}",
            "Remove them, or run `lictor install` without flags to use that configuration.",
        )
    return Source.NEW_CLUSTER


def _for_invitation(invitation: InvitationText, facts: Facts) -> Source:
    held = facts.credentials
    if held is not None and not set(held.known_roots).isdisjoint(invitation.root_keys):
        return Source.EXISTING
    if facts.has_data:  # I2
        raise _has_data(facts, "another cluster" if held else "a cluster")
    if facts.is_from_init or any(facts.given.get(name) for name in _BOOTSTRAP_SETTINGS):
        raise Failure(
            f"Error: {CONFIG} has the configuration of a cluster",
            "Remove the files of `lictor init`, and any setting bootstrap or bootstrap_expect.",
        )
    if facts.unit(AGENT_UNIT).has_process:
        raise Failure(
            "Error: an agent still runs on this host, and would not use the new credentials",
            f"Run `systemctl stop lictor`, and then empty {facts.data_dir}.",
        )
    return Source.INVITATION


def _check_existing(request: Request, facts: Facts) -> None:
    if request.folder is not None:
        key = CONFIG / "tls/key.pem"
        keys = {each[key] for each in (facts.files, facts.folder_files) if key in each}
        is_repeated = not facts.files.keys().isdisjoint(facts.folder_files)
        if facts.has_data and not is_repeated:  # I2
            raise _has_data(facts, "a cluster")
        if len(keys) > 1 or (SETTINGS in facts.files and not is_repeated):
            raise Failure(f"Error: {CONFIG} belongs to another host or cluster", _start_over(facts))
    if facts.folder_data and facts.has_data:
        raise Failure(
            f"Error: both {facts.folder_data} and {facts.data_dir} have data",
            "Move away the one that is outdated or incomplete.",
        )
    if facts.credentials is None and facts.given.get("enroll_file"):
        raise _lost_data(facts)
    if not (facts.config_paths or facts.is_enrolled or facts.consul):
        raise Failure(
            f"Error: {CONFIG} has no configuration",
            "Add -new-cluster, -enroll-file=FILE or -config-dir=FOLDER.",
        )


def _has_data(facts: Facts, cluster: str) -> Failure:
    return Failure(
        f"Error: {facts.data_dir} has the data of {cluster}",
        "To stay a member of it, run `lictor install` without flags.",
        _start_over(facts),
    )


def _lost_data(facts: Facts) -> Failure:
    return Failure(
        f"Error: this host is set up for a cluster, but {facts.data_dir} has no credentials",
        _REJOIN,
        "If all servers are lost, run `lictor install -new-cluster -restore=SNAPSHOT`.",
        _start_over(facts),
    )


def _start_over(facts: Facts) -> str:
    return (
        f"To start over, run `lictor install -uninstall`, and move away {facts.data_dir}, "
        f"{CONFIG} and {OPERATOR}."
    )
