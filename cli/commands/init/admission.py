"""What ``-finish`` does in a cluster that manages its hosts: it admits and removes them."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress

from lictor import shell
from lictor.client.errors import AgentError
from lictor.client.http.blocking import HTTPClient
from lictor.registry.hosts import agent_ca
from lictor.registry.model.host_api import AdoptedHost, Adoption

from .adoption import identify, submit
from .candidates import Unidentified, candidate_of
from .directory import Directory
from .inventory import Host, Inventory
from .problems import Cause, Problem
from .standing import Records, Standing


class Admission:
    """Sorts the hosts of ``inventory`` by their standing. Its methods raise AgentError."""

    def __init__(
        self, directory: Directory, inventory: Inventory, records: Records, root: str
    ) -> None:
        self.records = records
        self.errors: dict[Host, AgentError] = {}
        """Why each new host cannot be admitted."""
        self.warnings: list[str] = []
        self.members: dict[str, AdoptedHost] = {}
        """The hosts that have a record or can get one, by name."""
        self._directory = directory
        self._root = agent_ca.split(root)[0]
        self._accessors = records.accessors | {inventory.metrics.accessor}
        for host in inventory.hosts:
            try:
                self._consider(inventory, host)
            except Problem as problem:
                if host.name not in inventory.finished.hosts:
                    self.errors[host] = problem

    def allows(self, accessor: str) -> bool:
        """Whether this token of the inventory should exist."""
        return accessor in self._accessors

    def submit(self, server: HTTPClient, inventory: Inventory, present: Collection[str]) -> None:
        """Record the new hosts, and tokens that were replaced. ``present`` are those that exist."""
        changed = {}
        for host in inventory.hosts:
            if (member := self.members.get(host.name)) is None:
                continue
            candidate = candidate_of(inventory, host, self._directory.read)
            valid = {it for it in candidate.tokens.values() if it in present}
            if self.records.named(host):
                is_due = not valid <= self.records.accessors
            else:
                is_due = host.agent.accessor in valid
            if is_due:
                changed[host] = candidate.with_key(member.key_id, member.addresses)
        if not changed or self.records.is_rotated:
            return
        adoption = Adoption(root_certificate=self._root, hosts=tuple(changed.values()))
        refused = submit(server, adoption)
        for host in changed:
            if host.name in refused:
                self.errors[host] = Problem(Cause.TAKEN, "another host has its name or its key")

    def _consider(self, inventory: Inventory, host: Host) -> None:
        candidate = candidate_of(inventory, host, self._directory.read)
        standing = self.records.standing(host, (host.agent.accessor, host.dns.accessor))
        if standing is Standing.CA_ROTATED:
            raise Problem(Cause.CA_ROTATED, "its certificate is from a CA that no longer signs")
        if standing is Standing.NAME_TAKEN:
            raise Problem(Cause.TAKEN, "the cluster has another host of this name")
        if standing is Standing.REMOVED:
            self.warnings.append(
                f"{host.name} was removed from the cluster. Drop it here with "
                f"-remove {shell.quote(host.name)}."
            )
        elif record := self.records.named(host):
            self.members[host.name] = candidate.with_key(record.key_id)
            with suppress(ValueError):  # its folder was moved
                if agent_ca.inspect(candidate.certificate).key_id != record.key_id:
                    self.warnings.append(
                        f"the folder of {host.name} has another key than the cluster admits. "
                        "Do not copy it to the host, whose certificate renews itself."
                    )
        else:
            try:  # the folder comes first: the host that this one replaces may still run
                member = (
                    candidate.proven_by(candidate.certificate, self._root)
                    if candidate.certificate
                    else identify(self._root, candidate)
                )
            except Unidentified as error:
                is_down = isinstance(error.__cause__, OSError)
                raise Problem(Cause.DOWN if is_down else Cause.CERTIFICATE, str(error)) from error
            if any(each.key_id == member.key_id for each in self.records.ca.removed_keys):
                raise Problem(Cause.TAKEN, "its key is that of a removed host")
            self.members[host.name] = member
            self._accessors.update(candidate.tokens.values())


def remove(server: HTTPClient, records: Records, host: Host, leaving: Collection[Host]) -> bool:
    """Remove one of ``leaving``, but no later host of its name; return whether it had a record.

    Raises:
        AgentError: the cluster refuses, or the directory can no longer tell which host it means.
    """
    standing = records.standing(host, (host.agent.accessor, host.dns.accessor))
    record = records.named(host)
    if standing is Standing.CA_ROTATED and record is not None and not record.invitation_id:
        raise Problem(Cause.CA_ROTATED, "it was not removed, since its key and tokens have changed")
    if standing is Standing.RECORDED:
        query = {"host-dc": host.datacenter}
        names = {each.name for each in leaving if each.datacenter == host.datacenter}
        if records.names_in(host.datacenter) <= names:  # it may not answer, and needs no quorum
            query["force"] = ""
        server.delete(f"/v1/lictor/host/{host.name}", query)
    return standing is Standing.RECORDED
