"""Warnings about configurations that are valid but questionable."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from lictor.registry.compat.url import id_warning

from .agent import AgentConfig
from .ignored_settings import no_effect
from .raft_timing import max_election_timeout
from .security import ACLConfig

_DNS_LABEL: Final = re.compile(r"[A-Za-z0-9-]+")


def notices(config: AgentConfig, *, is_enrolled: bool = False) -> Iterator[str]:
    """Yields the warnings. An enrolled host has its tokens from the cluster."""
    yield from _about_names(config)
    yield from _about_servers(config)
    yield from _about_secondary(config, is_enrolled=is_enrolled)
    election = max_election_timeout(config.performance.raft_multiplier)
    if config.performance.rpc_hold_timeout < election:
        yield (
            "performance.rpc_hold_timeout is shorter than an election, which can take "
            f"{election:g}s: requests can fail while a leader is replaced"
        )
    if config.auto_encrypt.allow_tls and not config.tls.internal_rpc.verify_incoming:
        yield (
            "auto_encrypt.allow_tls issues certificates, but this server does not ask for them. "
            "Set tls.internal_rpc.verify_incoming once every agent has one."
        )
    for rule in config.telemetry.prefix_filter:
        if not rule:
            yield "telemetry.prefix_filter: an empty rule is ignored"
        elif rule[0] not in "+-":
            yield (
                f'telemetry.prefix_filter: "{rule}" is ignored; write "+{rule}" to keep those '
                f'metrics, or "-{rule}" to drop them'
            )
    yield from _about_checks(config)


def _about_names(config: AgentConfig) -> Iterator[str]:
    name = config.node_name
    unseen = f'node_name "{name}" cannot be looked up in DNS:'
    if not _DNS_LABEL.fullmatch(name):
        yield (f"{unseen} use only letters, digits and dashes")
    elif len(name) > 63:
        yield f"{unseen} use at most 63 bytes"


def _about_secondary(config: AgentConfig, *, is_enrolled: bool) -> Iterator[str]:
    if config.server and config.primary_datacenter != config.datacenter:
        for problem in (
            *_wan_problems(config),
            *_acl_problems(config.acl, is_enrolled=is_enrolled),
        ):
            yield f'primary_datacenter is "{config.primary_datacenter}", but {problem}'


def _wan_problems(config: AgentConfig) -> Iterator[str]:
    if config.ports.serf_wan <= 0:
        yield "ports.serf_wan is disabled: this server cannot reach that datacenter."
    elif not (config.retry_join_wan or config.start_join_wan):
        yield (
            "retry_join_wan is empty: this server reaches that datacenter only if another server "
            "or `lictor join -wan` connects the two."
        )


def _acl_problems(acl: ACLConfig, *, is_enrolled: bool) -> Iterator[str]:
    if not acl.enabled:
        if acl.tokens.replication or acl.enable_token_replication:
            yield (
                "acl.enabled is off: no token is checked here, and acl.tokens.replication is not "
                "sent. A primary with ACLs refuses to replicate to this datacenter."
            )
        return
    if not (acl.tokens.replication or is_enrolled):
        yield (
            "acl.tokens.replication is not set: nothing is replicated, and no mesh certificate is "
            'signed here, until it is. It takes a token of that datacenter with acl = "write", '
            "also from `lictor acl set-agent-token replication`."
        )
    if acl.tokens.initial_management:
        yield (
            "acl.tokens.initial_management is set: it has no effect in a datacenter that takes its "
            "ACLs from the primary."
        )
    if acl.down_policy == "allow" and not acl.enable_token_replication:
        yield (
            'acl.enable_token_replication is off and acl.down_policy is "allow": while that '
            "datacenter cannot be reached, any secret allows everything except managing ACLs."
        )


def _about_checks(config: AgentConfig) -> Iterator[str]:
    if config.server_name and not config.enable_agent_tls_for_checks:
        yield no_effect("server_name", "Only `enable_agent_tls_for_checks` uses it.")
    for service in config.services:
        yield from about_service(service)


def about_service(service: Mapping[str, Any]) -> Iterator[str]:
    """The warnings about a service definition that has the API's names."""
    if (name := service.get("Name", "")) != name.strip():
        yield f'service "{name}": the white space around its name is part of the name'
    if warning := id_warning("service", service.get("ID") or name):
        yield warning


def _about_servers(config: AgentConfig) -> Iterator[str]:
    expect = config.bootstrap_expect
    if expect == 2:
        yield ("bootstrap_expect = 2: the cluster stops if either server fails; use 3 or 5")
    elif expect and expect % 2 == 0:
        yield (
            f"bootstrap_expect = {expect}: that many servers survive no more failures than "
            f"{expect - 1}; use an odd number"
        )
    if expect:
        yield f"bootstrap_expect = {expect}: the first election waits for {expect} servers"
