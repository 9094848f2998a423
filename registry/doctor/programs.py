"""The checks of what ``lictor run`` and the agents have observed about programs."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from lictor.connect.intentions.gaps import Gap
from lictor.connect.records import (
    DOCKER_MESH_SERVICE,
    KEYS_REFUSED_NOTE,
    LOOPBACK_NOTE,
    OLD_UNIT_NOTE,
    OPEN_NOTE,
    READY_CHECK,
    RUN_PREFIX,
)
from lictor.registry.limits.budget import metered
from lictor.registry.model.agent_health import MAX_OPEN, MAX_OPEN_ID
from lictor.registry.queries.handlers.central_config import mode_of
from lictor.shell import command_line

from .calls import PROXY, ListedEntries
from .cluster import first_names, require_all_agents
from .facts import Facts, Finding, Skipped, Unknown, error, known, warning

MAX_NOTES: Final = 256
"""Characters of a check's notes that are read."""


def open_instances(facts: Facts) -> Iterator[Finding]:
    """No program is seen to be open around the mesh."""
    under_old_units = dict(_noted(facts, OLD_UNIT_NOTE))
    for service, places in _noted(facts, OPEN_NOTE):
        fix = (
            "Let the program listen only on loopback, or let its `lictor run` close the port; the "
            "log of `lictor run` says why it has not. If the port is meant to be open, add -public."
        )
        if service in under_old_units:
            fix = (
                f"The unit {under_old_units[service]} is of an older release, and cannot close the "
                "port. Run `lictor install` there, and restart the unit. If the port is meant to "
                "be open, first add -public to its OPTIONS."
            )
        cause = f"it listens at {places}, where callers need no certificate or intention"
        yield warning(service, cause, fix)
    yield from _open_behind_sidecars(facts)


def _open_behind_sidecars(facts: Facts) -> Iterator[Finding]:
    """What the agents have seen. The rules of a transparent proxy redirect the program's port."""
    entries = ListedEntries(known(facts.entries))
    sidecars = [
        (each.node.name, each.service)
        for each in metered(known(facts.instances))
        if each.service.kind == PROXY and mode_of(entries, each.service) != "transparent"
    ]
    if not sidecars:
        return
    reports = {it.node: it.health.open_programs for it in known(facts.agents) if it.health}
    places: dict[str, set[str]] = defaultdict(set)
    unseen = set()
    for node, sidecar in metered(sidecars):
        found = reports.get(node, {})
        if found and (address := found.get(sidecar.id[:MAX_OPEN_ID])):
            places[sidecar.proxy.destination_service_name].add(f"{address} on {node}")
        elif found is None or len(found) >= MAX_OPEN:
            unseen.add(node)
    for service in sorted(places):
        yield warning(
            service,
            f"it listens at {first_names(list(places[service]))}, where callers need no "
            "certificate or intention, unless your own firewall keeps them out",
            "Unless the port is meant to be public, let the program listen only on loopback. If it "
            "cannot, replace its registration and its sidecar with `lictor run`: see "
            "docs/guides/run.md#close-the-port.",
        )
    require_all_agents(facts)
    if unseen:
        raise Skipped(f"{first_names(list(unseen))}: not all listening ports were seen")


def loopback_instances(facts: Facts) -> Iterator[Finding]:
    """No program under lictor run advertises an address while it listens only on loopback."""
    for service, places in _noted(facts, LOOPBACK_NOTE):
        yield warning(
            service,
            f"it listens only at {places}, but discovery gives callers another address",
            "Let the program listen on that address, or add -mesh to its `lictor run`. If only its "
            "own host calls it, add -address=127.0.0.1.",
        )


def stopped_restarts(facts: Facts) -> Iterator[Finding]:
    """No -env-restart has undone or refused a change of keys."""
    fix = "Read the log of its `lictor run`, and correct the keys."
    for service, places in _noted(facts, KEYS_REFUSED_NOTE):
        cause = f"its keys were refused {places}, so its next start may fail"
        yield warning(service, cause, fix)
    listed = () if isinstance(facts.run_keys, Unknown) else facts.run_keys
    keys = {each.key: each for each in metered(listed)}
    for key, trial in keys.items():
        folder, _, name = key.rpartition("/")
        lock = keys.get(f"{folder}/.lock")
        is_in_progress = lock and lock.session and lock.session.encode() in (trial.value or b"")
        if name == ".trial" and not is_in_progress:
            yield warning(
                folder.removeprefix(RUN_PREFIX),
                "a restart for changed keys did not lead to a healthy program, and its next "
                "start gets the same keys",
                f"{fix} The key {key} names the instance; delete it to try again.",
            )
    for service, _, _ in _programs(facts):
        known(facts.run_keys)
        if not facts.authorizer.allows("key", f"{RUN_PREFIX}{service}/.trial", "read"):
            raise Skipped(f"the token lacks key:read on {RUN_PREFIX}")


def docker_meshes(facts: Facts) -> Iterator[Finding]:
    """Each Docker sync of a mesh runs, and has no problem with a container."""
    for it in metered(known(facts.instances)):
        own = (each for each in it.checks if each.check_id == it.service.id)
        for check in own if it.service.name == DOCKER_MESH_SERVICE else ():
            if check.status == "critical":
                deregister = command_line("lictor services deregister -id={}", it.service.id)
                yield warning(
                    it.node.name,
                    "its Docker sync does not report, so a container that starts there may "
                    "stay outside the mesh, and keep its ports open",
                    "Start `lictor sync docker -mesh`, or read its log. If it is gone for good, "
                    f"run `{deregister}` on that host.",
                )
            elif check.status == "warning":
                for line in metered(check.notes.splitlines()):
                    container, _, reason = line.partition(": ")
                    finding = error if Gap.parse(line) else warning
                    fix = "See docs/reference/docker.md#the-mesh."
                    yield finding(f"{container} on {it.node.name}", reason, fix)


def _programs(facts: Facts) -> Iterator[tuple[str, str, str]]:
    """The service, the node and the notes of each instance under ``lictor run``."""
    for instance in metered(known(facts.instances)):
        for check in instance.checks:
            if check.name == READY_CHECK:
                yield instance.service.name, instance.node.name, check.notes[:MAX_NOTES]


def _noted(facts: Facts, start: str) -> list[tuple[str, str]]:
    """The services with such a note, each with the rest of its notes and their nodes."""
    places: dict[str, set[str]] = defaultdict(set)
    for service, node, notes in _programs(facts):
        for line in notes.splitlines():
            if line.startswith(start):
                places[service].add(f"{line.removeprefix(start)} on {node}".lstrip())
    return [(service, first_names(list(places[service]))) for service in sorted(places)]
