"""``lictor init -finish``: creates the tokens that the folders have, and checks each agent."""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from random import SystemRandom
from threading import Event
from time import monotonic  # noqa: TID251 - a command has no Runtime
from typing import Any, Final

from msgspec.structs import replace

from lictor.cli.commands.doctor import DOCTOR, Diagnosis
from lictor.client.errors import AgentError, NotFound, PermissionDenied
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.terminal import echo
from lictor.registry.model.acl import ANONYMOUS_ID

from . import admission, adoption, grants, management
from .access import AGAIN, MAX_PARALLEL, Access, TokenInfo, retry
from .admission import Admission
from .directory import Directory
from .inventory import Host, Inventory, Progress, Token, new_token
from .plan import CA, CA_KEY, INVENTORY, METRICS, OPERATOR, SECRET, File, encode
from .problems import Cause, Problem, cause_of, explain, faults
from .replaced import replacements, with_replacement
from .standing import Records

RENEWAL_TIMEOUT: Final = 15.0
ROTATE: Final = "To get a new one, add -rotate-management-token."


def finish(
    directory: Directory,
    inventory: Inventory,
    *,
    timeout: float,
    secrets: Sequence[str],
    recreate: bool,
    rotate: bool,
) -> list[str]:
    """Wait up to ``timeout`` seconds each for a leader, the new agents and their reports.

    It uses the first of ``secrets`` that the cluster accepts.
    Returns the faults that the doctor sees in other agents.

    Raises:
        Failure: there is no leader, tokens are missing, or some new agents are not ready.
            The rest is recorded as done.
    """
    run = _Run(directory, inventory, timeout)
    echo(f"Waiting for a leader in {inventory.primary}")
    host = run.await_leader(secrets)
    try:
        if rotate:
            retry(partial(run.rotate_management, host), monotonic() + timeout)
        retry(partial(run.delete_retired, host), monotonic() + timeout)
        retry(partial(run.adopt_if_restored, host), monotonic() + timeout)
        errors = run.remove_hosts(host, servers=False)
        errors |= run.sync_until_admitted(host, recreate=recreate)
    except AgentError as error:
        details = explain(inventory, {host: error})
        raise Failure("Error: the tokens could not be created", *details, AGAIN) from error
    if run.was_managed:  # hosts with a rotated gossip key can join only after the adoption
        run.adopt_if_new(host)
    pending = [each for each in run.pending() if each not in errors]
    errors |= run.activate_hosts(pending)
    if host in inventory.leaving:  # it cannot confirm its own removal
        successors = (it for it in inventory.servers(host.datacenter) if it not in errors)
        host = next(successors, host)
    errors |= run.remove_hosts(host, servers=True)
    others = []
    for datacenter in dict.fromkeys(each.datacenter for each in (host, *run.hosts())):
        active = [it for it in pending if it.datacenter == datacenter and it not in errors]
        failed, remarks = run.await_reports(host, datacenter, active)
        errors |= failed
        others += remarks
    if errors:
        names = ", ".join(each.name for each in errors)
        raise Failure(f"Error: not finished: {names}", *explain(inventory, errors), AGAIN)
    run.adopt_if_new(host)
    return others


class _Run:
    def __init__(self, directory: Directory, inventory: Inventory, timeout: float) -> None:
        self._directory = directory
        self._inventory = inventory
        self._timeout = timeout
        self._management = inventory.management
        """The token of this run's requests."""
        self._admission: Admission | None = None
        """Set if the cluster manages its hosts."""

    def await_leader(self, secrets: Sequence[str]) -> Host:
        """A server of the primary that accepts one of ``secrets``. Raises Failure."""
        server, self._management = self._access.await_leader(secrets, self._timeout)
        if server.datacenter != self._inventory.primary:
            self._inventory = replace(self._inventory, primary=server.datacenter)
            self._record()
            echo(
                f"{server.datacenter} is now the primary datacenter. To point {OPERATOR} at it, "
                "run `lictor init` without -finish, and -remove the hosts that are lost."
            )
        return server

    def rotate_management(self, host: Host, timeout: float) -> None:
        """Change to a new management token; see :mod:`.management`. Raises AgentError."""
        self._inventory, token = management.with_next_token(self._inventory)
        self._record()
        if self._access.accessor(host, token, timeout) is None:
            self._access.client(host, self._management).put(
                "/v1/acl/token", body=grants.management(token)
            )
        self._management = token
        self._inventory = management.switch_files(self._directory, self._inventory, token)
        self._record()

    def delete_retired(self, host: Host, timeout: float) -> None:
        """Delete former management tokens, which a restore can bring back. Raises AgentError."""
        for token in self._inventory.retired:
            if token.secret == self._management.secret:
                raise Failure(f"Error: a replaced management token is valid again. {ROTATE}")
            if accessor := self._access.accessor(host, token, timeout):
                self._access.client(host, self._management).delete(f"/v1/acl/token/{accessor}")
                echo(f"Deleted the former management token {accessor}")
        if self._inventory.next_management is not None:
            echo(
                "Warning: a rotation of the management token was interrupted. "
                "To complete it, add -rotate-management-token.",
                err=True,
            )
        elif self._access.accessor(host, self._inventory.management, timeout) is None:
            echo(f"Warning: the management token of {INVENTORY} was deleted. {ROTATE}", err=True)

    def sync_tokens(self, host: Host, timeout: float, *, recreate: bool) -> None:
        """Create the new tokens and delete those of removed hosts, through the server ``host``.

        Raises:
            AgentError: a request failed.
            Failure: a token that was created is gone, and ``recreate`` is not set.
        """
        server = self._access.client(host, self._management)
        records = self._records(server)
        listed = server.get("/v1/acl/tokens", timeout=timeout).decode(list[TokenInfo])
        present = {token.accessor for token in listed}
        cluster = next((it.create_time for it in listed if it.accessor == ANONYMOUS_ID), "")
        self._follow(cluster, present, records)
        managed = None
        if records is not None:
            managed = Admission(self._directory, self._inventory, records, self._root)
        self._admission = managed
        void = {it for it in self._accessors() if managed and not managed.allows(it)}
        gone = tuple(each for each in self._progress.tokens if each not in present)
        self._record(
            cluster=cluster, missing=tuple(it for it in gone if not recreate or it in void)
        )
        self._adopt_replacements(host, timeout, gone)
        in_use = self._accessors()  # hosts may share a replacement
        for accessor, name in self._inventory.removed.items():
            if accessor in present and accessor not in in_use:
                server.delete(f"/v1/acl/token/{accessor}")
                echo(f"Deleted the token {accessor} of {name}")
        if recreate:
            self._forget(set(gone) - void)
        missing = self._create_tokens(server, present, void)
        if managed is not None:
            managed.submit(server, self._inventory, present)
        if missing:
            raise Failure(
                "Error: these tokens were deleted, or lost when a snapshot was restored:",
                *missing,
                "If you have replaced one, put the new secret into its file in this directory:",
                f"the host's secrets.hcl, or {METRICS}. Then run this command again.",
                "To create them again, add -recreate-tokens. All but the metrics token keep their",
                "secrets, so first -remove a host whose token was revoked on purpose.",
            )

    def remove_hosts(self, host: Host, *, servers: bool) -> dict[Host, AgentError]:
        """Tell the cluster of removed hosts; return the errors.

        Servers go last, once their successors run, unless a successor needs the name.
        """
        server, errors = self._access.client(host, self._management), {}

        def remove(leaving: Host, _timeout: float) -> AgentError | None:
            try:
                records = self._records(server)
                if records and admission.remove(server, records, leaving, self._inventory.leaving):
                    echo(f"Removed {leaving.name} from the cluster")
            except Problem as problem:  # no retry helps
                return problem
            return None

        deadline = monotonic() + self._timeout
        for each in self._inventory.leaving:
            if servers != (each.is_server and not self._inventory.has_name(each.name)):
                continue
            try:
                error = retry(partial(remove, each), deadline)
            except AgentError as last:
                error = Problem(Cause.NOT_REMOVED, str(last))
            if error is None:
                rest = tuple(it for it in self._inventory.leaving if it != each)
                self._inventory = replace(self._inventory, leaving=rest)
                self._record()
            else:
                errors[each] = error
        return errors

    def sync_until_admitted(self, host: Host, *, recreate: bool) -> dict[Host, AgentError]:
        """:meth:`sync_tokens`, repeated while only its agent can tell a new host's key.

        Returns why new hosts were not admitted.
        """
        deadline = monotonic() + self._timeout

        def attempt(timeout: float) -> None:
            self.sync_tokens(host, timeout, recreate=recreate)
            for error in self._admission.errors.values() if self._admission else ():
                if cause_of(error) is Cause.DOWN:
                    raise error

        with suppress(Problem):  # it is among the errors
            retry(attempt, deadline)
        if self._admission is None:
            return {}
        for warning in self._admission.warnings:
            echo(f"Warning: {warning}", err=True)
        return self._admission.errors

    def adopt_if_restored(self, host: Host, _timeout: float) -> None:
        """Revive the records that a snapshot of this cluster has brought to rebuilt servers.

        That comes before any token is created, since the records know which hosts were removed.

        Raises:
            CannotAdopt, AgentError: they stay dormant.
        """
        server = self._access.client(host, self._management)
        if self._records(server) is not None:
            return
        saved = {it for each in adoption.listed_hosts(server) for it in each.tokens.values()}
        if saved and (self._progress.is_managed or saved & self._accessors()):
            adoption.adopt(server, adoption.proposal_of(self._directory, self._inventory))
            echo("The cluster manages the hosts of the restored snapshot.")

    @property
    def was_managed(self) -> bool:
        """Whether the cluster has managed its hosts, even if its servers were rebuilt since."""
        return self._progress.is_managed

    def adopt_if_new(self, host: Host) -> None:
        """Let a cluster that this command has started manage its hosts. Raises Failure."""
        if self._progress.is_new:
            with error_prefix("Error adopting the cluster; run this command again"):
                retry(partial(self._adopt, host), monotonic() + self._timeout)

    def _adopt(self, host: Host, _timeout: float) -> None:
        proposal = adoption.proposal_of(self._directory, self._inventory)
        reasons: Sequence[str] = () if proposal.root_key else [f"  {CA_KEY} is missing"]
        if not reasons:
            try:
                outcome = adoption.adopt(self._access.client(host, self._management), proposal)
            except adoption.CannotAdopt as refusal:
                reasons = refusal.details
            else:
                for name, reason in outcome.skipped.items():
                    echo(f"Warning: {name} was not adopted: {reason}", err=True)
        self._record(is_new=False, is_managed=not reasons)
        if reasons:
            head = "Warning: the cluster does not renew its certificates (see `lictor host adopt`):"
            echo(head, *reasons, err=True)
        else:
            self._await_first_renewals(host)
            echo("The cluster manages its hosts, and renews their certificates.")

    def _await_first_renewals(self, host: Host) -> None:
        """Wait, because agents reconnect with their new certificates."""
        server = self._access.client(host, self._management)

        def ask(_timeout: float) -> None:
            hosts = adoption.listed_hosts(server)
            if late := [it.name for it in hosts if it.status == "alive" and not it.generation]:
                raise AgentError(f"no renewal yet on {', '.join(late)}")

        try:
            retry(ask, monotonic() + min(self._timeout, RENEWAL_TIMEOUT))
        except AgentError as error:
            echo(f"Warning: {error}; see `lictor host list`", err=True)

    def hosts(self) -> list[Host]:
        """The hosts of the inventory, except those that the cluster knows better."""
        managed = self._admission
        return [it for it in self._inventory.hosts if not managed or it.name in managed.members]

    def pending(self) -> list[Host]:
        """The hosts that no run has finished."""
        return [host for host in self.hosts() if host.name not in self._progress.hosts]

    def activate_hosts(self, hosts: Sequence[Host]) -> dict[Host, AgentError]:
        """Activate ``hosts``; returns the latest error of each that failed."""
        errors, deadline, stop = {}, monotonic() + self._timeout, Event()
        with ThreadPoolExecutor(MAX_PARALLEL) as pool:
            results = [
                pool.submit(retry, partial(self._activate, it), deadline, stop) for it in hosts
            ]
            try:
                for host, result in zip(hosts, results, strict=True):
                    try:
                        result.result()
                    except AgentError as error:
                        errors[host] = error
            except BaseException:
                stop.set()
                pool.shutdown(cancel_futures=True)
                raise
        return errors

    def await_reports(
        self, server: Host, datacenter: str, hosts: Sequence[Host]
    ) -> tuple[dict[Host, AgentError], list[str]]:
        """Record as finished those of ``hosts`` in which the doctor sees no fault.

        Returns the errors of the rest, and the faults of other agents.
        """
        client = self._access.client(server, self._management)
        names = {host.name for host in hosts}
        found: list[tuple[set[str], str]] = []

        def ask(timeout: float) -> None:
            try:
                response = client.get(DOCTOR, {"dc": datacenter}, timeout=timeout)
                found[:] = faults(response.decode(Diagnosis), names)
            except AgentError as error:
                found[:] = [(names, f"the doctor of {datacenter} does not answer: {error}")]
            if any(concerned for concerned, _ in found):
                raise AgentError("not yet")

        with suppress(AgentError):  # `found` has the reasons
            retry(ask, monotonic() + self._timeout)
        errors: dict[Host, AgentError] = {}
        for host in hosts:
            if texts := [text for concerned, text in found if host.name in concerned]:
                errors[host] = Problem(Cause.DOCTOR, "; ".join(texts))
            else:
                self._record(hosts=(*self._progress.hosts, host.name))
                echo(f"{host.name} is ready")
        return errors, [text for concerned, text in found if not concerned]

    def _follow(self, cluster: str, present: set[str], records: Records | None) -> None:
        """Correct the progress by what the cluster has."""
        if records is not None:
            # These were created once, even if this copy of the directory is older than that.
            made = (records.accessors & self._accessors()) | {self._inventory.metrics.accessor}
            tokens = tuple(dict.fromkeys([*self._progress.tokens, *sorted(made)]))
            self._record(tokens=tokens, is_new=False, is_managed=True)
        elif cluster != self._progress.cluster and present.isdisjoint(self._progress.tokens):
            is_new = present.isdisjoint(self._accessors())  # or rebuilt; else this copy is old
            managed = is_new and self.was_managed
            self._record(tokens=self._progress.missing, hosts=(), is_new=is_new, is_managed=managed)

    def _accessors(self) -> set[str]:
        return {body["AccessorID"] for body in grants.tokens(self._inventory)}

    def _create_tokens(self, server: HTTPClient, present: set[str], void: set[str]) -> list[str]:
        """Create those that no run has created, and add them to ``present``; list the lost ones."""
        missing = []
        for body in grants.tokens(self._inventory):
            if (accessor := body["AccessorID"]) in void:
                continue
            if accessor not in self._progress.tokens:
                if accessor not in present:
                    _create(server, body)
                    present.add(accessor)
                self._record(tokens=(*self._progress.tokens, accessor))
            elif accessor not in present:
                missing.append(f"  {accessor}  {body['Description']}")
        return missing

    def _adopt_replacements(self, server: Host, timeout: float, gone: Sequence[str]) -> None:
        """Record the valid tokens that the files have instead of those that are ``gone``."""
        if not gone:
            return
        # -remove deletes a host's tokens, and must not lock the operator out
        own = {self._management.secret, self._inventory.management.secret}
        for found in replacements(self._inventory, self._directory.read):
            if found.old.accessor not in gone or found.new.secret in own:
                continue
            accessor = self._access.accessor(server, found.new, timeout)
            if accessor and accessor != ANONYMOUS_ID and accessor not in self._inventory.removed:
                self._inventory = with_replacement(self._inventory, found, accessor)
                self._record()
                echo(f"Recorded the new token {accessor} of {self._directory.path / found.path}")

    def _forget(self, accessors: set[str]) -> None:
        """Treat these tokens, and their hosts, as new."""
        if self._inventory.metrics.accessor in accessors:
            # It may have been revoked, and no host's folder has it.
            token = new_token(SystemRandom())
            exists = self._directory.read(METRICS) is not None
            self._directory.write([File(METRICS, token.secret.encode(), SECRET, replaces=exists)])
            removed = {**self._inventory.removed, self._inventory.metrics.accessor: METRICS}
            self._inventory = replace(self._inventory, metrics=token, removed=removed)
            echo(f"Updated {self._directory.path / METRICS}: give Prometheus the new token")
        affected = {
            host.name
            for host in self._inventory.hosts
            for token in (host.agent, host.dns, self._replication_token(host))
            if token and token.accessor in accessors
        }
        self._record(
            tokens=tuple(each for each in self._progress.tokens if each not in accessors),
            hosts=tuple(name for name in self._progress.hosts if name not in affected),
        )

    def _activate(self, host: Host, timeout: float) -> None:
        """Set the tokens that the agent already has, which ends its wait for the next retry."""
        recovery = self._access.client(host, host.recovery)

        def set_token(kind: str, token: Token) -> None:
            body = {"Token": token.secret}
            recovery.request("PUT", f"/v1/agent/token/{kind}", body=body, timeout=timeout)

        self._access.require_joined(host, timeout)
        if host.is_server and not recovery.get("/v1/status/leader", timeout=timeout).decode(str):
            raise Problem(Cause.NO_LEADER, "it runs, and has no leader")
        if token := self._replication_token(host):
            set_token("replication", token)
        for token in (host.agent, host.dns):  # it reaches servers, and they accept these
            self._access.client(host, token).get("/v1/acl/token/self", timeout=timeout)
        set_token("agent", host.agent)

    def _replication_token(self, host: Host) -> Token | None:
        return self._inventory.replication.get(host.datacenter) if host.is_server else None

    def _records(self, server: HTTPClient) -> Records | None:
        return adoption.read_records(server, self._root)

    @property
    def _root(self) -> str:
        return (self._directory.read(CA) or b"").decode(errors="replace")

    @property
    def _access(self) -> Access:
        return Access(self._directory, self._inventory)

    @property
    def _progress(self) -> Progress:
        return self._inventory.finished

    def _record(self, **changes: Any) -> None:
        self._inventory = replace(self._inventory, finished=replace(self._progress, **changes))
        self._directory.write([File(INVENTORY, encode(self._inventory), SECRET, replaces=True)])


def _create(server: HTTPClient, token: dict[str, Any]) -> None:
    for name in (link["Name"] for link in token.get("Policies", ())):
        if not _exists(server, f"/v1/acl/policy/name/{name}"):
            server.put("/v1/acl/policy", body={"Name": name, "Rules": grants.POLICIES[name]})
    server.put("/v1/acl/token", body=token)


def _exists(server: HTTPClient, path: str) -> bool:
    try:
        server.get(path)
    except NotFound, PermissionDenied:  # 403 is "ACL not found"; the write reports any other
        return False
    return True
