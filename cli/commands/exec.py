"""``lictor exec``: runs a command on the nodes that enable remote exec.

The job is stored in a key held by a session, and a user event announces it. Agents write their
results to sibling keys (``registry/agent/remote_exec.py``), which are deleted with the session.
"""

from __future__ import annotations

import queue
import re
import threading
import time
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, TypeAlias

import msgspec

from lictor import phrases
from lictor.cli.api.keys import Entry
from lictor.cli.api.sessions import session
from lictor.cli.api.settings import Http
from lictor.cli.console.flags import BOOL, DURATION, MANY, TEXT, flag
from lictor.cli.console.formats import read_data
from lictor.cli.console.verbose import VerboseOutput
from lictor.client.errors import AgentError, Refused, parsing_response
from lictor.client.http.blocking import HTTPClient, Identity
from lictor.process.errors import Failure, Silent, UsageError, error_prefix
from lictor.process.signals import termination_interrupts
from lictor.process.terminal import as_text, echo, echo_block
from lictor.runtime.escaping import escape
from lictor.runtime.text import NotText, decode_verbatim

from .base import command
from .event import FiredEvent, filter_query

EVENT: Final = "_rexec"
REMOTE_FAILED: Final = 2
"""The exit code when a command failed, or a node reported no exit code."""
NANOSECONDS: Final = 1_000_000_000


class Job(msgspec.Struct, frozen=True, rename="pascal", omit_defaults=True):
    """The job specification that agents run."""

    command: str = ""
    args: tuple[str, ...] = ()
    script: bytes = b""
    wait: int = 0
    """Nanoseconds without output after which an agent sends a heartbeat."""


class Node(msgspec.Struct, frozen=True, rename="pascal"):
    """A node."""

    node: str


class Instance(msgspec.Struct, frozen=True, rename="pascal"):
    """A service instance; only its node matters."""

    node: Node


@dataclass(frozen=True)
class Report:
    """A node's report: its kind (``ack``, ``out`` or ``exit``) and its value."""

    node: str
    what: str
    value: bytes


Update: TypeAlias = Report | str | AgentError
"""A report, a warning about a key, or the error that ended the watch."""


@command("exec", usage="[options] [-|COMMAND...]", max_args=MANY, http=Http.SERVER)
@flag("-node", TEXT, "Only nodes whose name matches this regular expression.", default="")
@flag("-service", TEXT, "Only nodes with a service that matches this regexp.", default="")
@flag("-tag", TEXT, "Only nodes whose -service has a tag that matches this regexp.", default="")
@flag("-prefix", TEXT, "The key-value prefix for the job and its results.", default=EVENT)
@flag("-shell", BOOL, "Run COMMAND through each node's shell.", default=True)
@flag("-wait", DURATION, "Finish when no node has responded for this long.", default=2.0)
@flag("-wait-repl", DURATION, "The time to let the job replicate to all servers.", default=0.2)
@flag("-verbose", BOOL, "Print progress messages.")
def exec(  # noqa: A001  (the command's name)
    agent: HTTPClient,
    args: tuple[str, ...],
    node: str,
    service: str,
    tag: str,
    prefix: str,
    shell: bool,
    wait: float,
    wait_repl: float,
    verbose: bool,
) -> int:
    """Runs a command on all nodes, or on those that match, and prints its output.

    Only agents with disable_remote_exec = false take part. Exits 2 if the command
    failed on any node. With - as the command, reads a script from stdin.

    $ lictor exec uptime
    $ lictor exec -service='^web$' 'systemctl reload nginx'
    """
    job = _job(args, shell=shell, wait=wait)
    query = filter_query(node, service, tag)
    with error_prefix(phrases.AGENT_QUERY_FAILED):
        identity = agent.identity()
    progress = VerboseOutput(verbose)
    job_prefix = ""
    try:
        with termination_interrupts(), error_prefix("Error creating the job's session"):
            name, binding = _binding(agent, identity, progress)
            with session(agent, name, behavior="delete", more=binding) as created:
                held = created.id
                progress.log(f"The job has the session {held}")
                job_prefix = "/".join(part for part in (prefix.strip("/"), held) if part)
                _upload(agent, f"{job_prefix}/job", held, job)
                progress.log("Stored the job")
                time.sleep(max(wait_repl, 0))
                with error_prefix("Error announcing the job"):
                    payload = {"Prefix": prefix, "Session": held}
                    answer = agent.put(f"/v1/event/fire/{EVENT}", query, body=payload)
                    progress.log(f"Announced the job with the event {answer.decode(FiredEvent).id}")
                return _follow(agent, f"{job_prefix}/", wait=wait, progress=progress)
    except KeyboardInterrupt:
        raise Silent from None
    finally:
        if job_prefix:
            with suppress(AgentError):  # the session's end deletes what is left
                agent.delete(f"/v1/kv/{job_prefix}", {"recurse": ""})


def _job(args: tuple[str, ...], *, shell: bool, wait: float) -> Job:
    """Build the job. Raises Failure if it is empty, or a script without a shell."""
    nanoseconds = round(wait * NANOSECONDS)
    if args == ("-",):
        if not shell:
            raise Failure("Error: a script from stdin needs a shell, so leave out -shell=false")
        script = _script()
        if script:
            return Job(script=script, wait=nanoseconds)
    elif " ".join(args):
        if shell:
            return Job(command=" ".join(args), wait=nanoseconds)
        return Job(args=args, wait=nanoseconds)
    raise UsageError("Error: COMMAND is required, or - for a script on stdin")


def _script() -> bytes:
    """The script on stdin as a shell needs it. A binary payload in it keeps its bytes."""
    try:
        text = decode_verbatim(read_data("-"), "surrogateescape")
    except NotText as error:
        raise Failure(f"Error reading the script: {error}") from error
    if text.count("\r\n") == text.count("\n"):  # saved on Windows
        text = text.replace("\r\n", "\n")
    return text.encode(errors="surrogateescape")


def _binding(
    agent: HTTPClient, identity: Identity, progress: VerboseOutput
) -> tuple[str, dict[str, object]]:
    """The session's name and, for another datacenter, the server node to bind it to.

    Raises:
        AgentError: that datacenter has no healthy server, or the lookup failed.
    """
    own, there = identity.datacenter, agent.settings.datacenter
    if there in {"", own}:
        return "Remote Exec", {}
    progress.log("The job is for another datacenter, so its session belongs to a server there")
    try:
        found = agent.get("/v1/health/service/consul", {"passing": "1"}).decode(list[Instance])
    except AgentError as error:
        message = f"cannot list the servers of {there}: {error}"
        raise AgentError(message) from error
    if not found:
        raise AgentError(f"{there} has no healthy server")
    node = found[0].node.node
    progress.log(f"The session belongs to {node} in {there}")
    name = f"Remote Exec via {identity.node_name}@{own}"
    return name, {"Node": node, "NodeChecks": []}


def _upload(agent: HTTPClient, key: str, held: str, job: Job) -> None:
    with error_prefix("Error storing the job"):
        if not agent.put(f"/v1/kv/{key}", {"acquire": held}, body=job).decode(bool):
            raise AgentError(f"the job's session could not lock {key}")


# -- answers --------------------------------------------------------------------------------------


def _follow(agent: HTTPClient, prefix: str, *, wait: float, progress: VerboseOutput) -> int:
    """Print reports until none arrives for ``wait`` seconds, then a summary."""
    updates: queue.SimpleQueue[Update] = queue.SimpleQueue()
    threading.Thread(target=_listen, args=(agent, prefix, wait, updates), daemon=True).start()
    began = time.monotonic()  # noqa: TID251  (a command has no runtime)
    acknowledged: set[str] = set()
    codes: dict[str, int] = {}
    while True:
        # Wait longer while a node has acknowledged but not finished.
        timeout = 2 * wait if len(acknowledged) > len(codes) else wait
        try:
            report = updates.get(timeout=min(max(timeout, 0), threading.TIMEOUT_MAX))
        except queue.Empty:
            break
        if isinstance(report, AgentError):
            raise Failure(f"Error reading the job's results: {report}")
        if isinstance(report, str):
            echo(report, err=True)
        elif report.what == "ack":
            acknowledged.add(report.node)
            progress.log(f"==> {report.node}: acknowledged")
        elif report.what == "exit":
            _note_end(report, codes)
        elif report.value:
            echo_block(_prefixed(report))
        else:
            progress.log(f"==> {report.node}: heartbeat received")
    echo(f"{len(codes)} / {len(acknowledged)} node(s) completed / acknowledged")
    progress.log(f"Completed in {time.monotonic() - began:.2f} seconds")  # noqa: TID251
    return REMOTE_FAILED if any(codes.values()) or len(codes) < len(acknowledged) else 0


def _note_end(report: Report, codes: dict[str, int]) -> None:
    text = as_text(report.value)
    if not re.fullmatch(r"[+-]?[0-9]{1,18}", text):
        echo(f'{report.node} sent the exit code "{text}", which is not a number', err=True)
        return
    codes[report.node] = int(text)
    echo(f"==> {report.node}: finished with exit code {int(text)}")


def _prefixed(report: Report) -> str:
    """Prefix each line of output with its node."""
    lines = as_text(report.value).split("\n")
    return "\n".join(f"    {escape(report.node)}: {line}" for line in lines).rstrip()


def _listen(
    agent: HTTPClient, prefix: str, wait: float, updates: queue.SimpleQueue[Update]
) -> None:
    """Queue every new key under ``prefix``, until a request fails."""
    seen = {f"{prefix}job"}
    index: str | None = None
    while True:
        query = {"keys": "", "wait": f"{round(wait * 1000)}ms", "index": index}
        try:
            answer = agent.get(f"/v1/kv/{prefix}", query)
            keys, index = answer.decode(list[str]), answer.index
        except Refused as refused:
            if refused.status != 404:
                updates.put(refused)
                return
            keys, index = [], refused.index
        except AgentError as error:
            updates.put(error)
            return
        for key in keys:
            if key not in seen:
                seen.add(key)
                updates.put(_read(agent, prefix, key))


def _read(agent: HTTPClient, prefix: str, key: str) -> Update:
    name = key.removeprefix(prefix)
    found = re.fullmatch(r"(.+?)/(?:(ack|exit)|(out)/.+)", name)
    if found is None:
        return f'Skipped the key "{name}", which is no part of a job\'s results'
    what = found[2] or found[3]
    if what == "ack":
        return Report(found[1], what, b"")
    try:
        with parsing_response():
            (entry,) = agent.get(f"/v1/kv/{key}").decode(list[Entry])
    except AgentError as error:
        return f'Error reading the result "{key}": {error}'
    return Report(found[1], what, entry.value or b"")
