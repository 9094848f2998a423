"""``lictor watch``: run a command, or print once, whenever a view of the cluster changes."""

from __future__ import annotations

import subprocess
from contextlib import suppress
from datetime import datetime
from typing import Any, Final

from lictor import phrases
from lictor.cli.api.change_stream import follow_changes
from lictor.cli.api.settings import Http
from lictor.cli.console.flags import BOOL, MANY, TEXT, flag
from lictor.client.errors import PermissionDenied
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, UsageError, error_prefix
from lictor.process.json_output import to_json
from lictor.process.signals import SignalHandler, termination_interrupts
from lictor.process.subprocess_runner import Subprocess
from lictor.process.terminal import echo, echo_data
from lictor.runtime.os_text import parse_bool
from lictor.watch.loop import Watcher
from lictor.watch.plans import AGENT_SERVICE, PLANS, Parameters, view_of

from .base import command

ELSEWHERE: Final = frozenset({"connect_roots", "connect_leaf", AGENT_SERVICE})
"""Watch types that Consul's CLI does not support."""
DELTA_TYPES: Final = {"keyprefix": ("prefix", "kv"), "service": ("service", "service")}
"""The flag and the stream's parameter of each type that has -delta."""
TYPES: Final = tuple(kind for kind in PLANS if kind not in ELSEWHERE)


@command("watch", usage="[options] [CHILD...]", max_args=MANY, program_at=0, http=Http.SERVER)
@flag("-type", TEXT, f"What to watch: {', '.join(TYPES)}.", default="")
@flag("-key", TEXT, "The key, for -type=key.", default="")
@flag("-prefix", TEXT, "The prefix, for -type=keyprefix.", default="")
@flag("-service", TEXT, "The service, for -type=service or checks.", default="")
@flag("-tag", TEXT, "Only instances with this tag. May be repeated.", multiple=True)
@flag("-passingonly", TEXT, "If true, only instances whose checks all pass.", default="")
@flag("-state", TEXT, "The check state, for -type=checks.", default="")
@flag("-name", TEXT, "The event name, for -type=event.", default="")
@flag("-filter", TEXT, "A filter expression for services, nodes, service or checks.", default="")
@flag("-delta", BOOL, "Pass only what changed, for -type=keyprefix or service.")
@flag("-after", TEXT, "With -delta: begin after this index, not with the whole state.", default="")
@flag("-shell", BOOL, "Run CHILD through $SHELL, or /bin/sh if it is unset.", default=True)
def watch(
    agent: HTTPClient,
    args: tuple[str, ...],
    type: str,
    shell: bool,
    delta: bool,
    after: str,
    **given: Any,
) -> None:
    """Watches keys, services, nodes, checks or events for changes.

    Without CHILD, prints the current data as JSON and exits. Otherwise runs CHILD
    at once and after every change, with the data as JSON on stdin and its index
    in CONSUL_INDEX. The watch ends if CHILD fails. With -type=event, the first run
    gets the agent's recent events, and each later run only the new ones.

    With -delta the data is one event of the change stream, and no change is
    skipped. Without CHILD, each event is printed as a line until Ctrl-C.

    $ lictor watch -type=service -service=web -passingonly=true ./reload-balancer
    $ lictor watch -type=key -key=app/config 'jq -r .Value | base64 -d > app.conf'
    """
    if not type:
        raise UsageError("Error: -type is required")
    if delta:
        _watch_delta(agent, args, _selector(type, given), after, shell=shell)
        return
    if after:
        raise UsageError("-after needs -delta")
    if type in ELSEWHERE:
        raise Failure(f"Error: this command cannot watch -type={type}; -h lists the types")
    view = view_of(type, _parameters(given))
    with error_prefix(phrases.AGENT_QUERY_FAILED), suppress(PermissionDenied):
        agent.get("/v1/agent/self")  # only whether it answers, so agent:read is not needed
    changes = Watcher(agent, view, on_error=_log_error).changes()
    if not args:
        _, value = next(changes)
        echo_data(to_json(value))
        return
    with suppress(KeyboardInterrupt), termination_interrupts() as interrupts:
        for index, value in changes:
            _run(args, interrupts, shell=shell, index=index, value=value)


def _selector(kind: str, given: dict[str, Any]) -> dict[str, str]:
    """The query of the change stream for a watch of this kind."""
    flag_name, parameter = DELTA_TYPES.get(kind, ("", ""))
    if not flag_name:
        raise Failure(f"-delta works with -type={' and -type='.join(DELTA_TYPES)}")
    if others := [name for name, value in given.items() if value and name != flag_name]:
        raise Failure(f"-delta cannot be combined with -{others[0]}")
    return {parameter: given[flag_name].removeprefix("/")}


def _watch_delta(
    agent: HTTPClient, words: tuple[str, ...], selector: dict[str, str], after: str, *, shell: bool
) -> None:
    with suppress(KeyboardInterrupt), termination_interrupts() as interrupts:
        for index, event in follow_changes(agent, selector, after, on_error=_log_error):
            if words:
                _run(words, interrupts, shell=shell, index=index, value=event)
            else:
                echo_data(to_json(event, indent=None))


def _parameters(given: dict[str, Any]) -> Parameters:
    parameters = {name: value for name, value in given.items() if value}
    if text := parameters.get("passingonly"):
        try:
            parameters["passingonly"] = parse_bool(text)
        except ValueError as error:
            raise Failure(f"Error in -passingonly: {error}") from error
    return parameters


def _log_error(text: str) -> None:
    """Print ``text`` as a log line, as Consul's CLI does."""
    now = datetime.now().astimezone().isoformat(timespec="milliseconds")
    echo(f"{now.replace('+00:00', 'Z')} [ERROR] watch.watch: {text}", err=True)


def _run(
    words: tuple[str, ...], interrupts: SignalHandler, *, shell: bool, index: str, value: Any
) -> None:
    """Run the child until it exits, forwarding a termination signal to it."""
    variables = {"CONSUL_INDEX": index, "LICTOR_INDEX": index}
    child: Subprocess | None = None
    try:
        with interrupts.deferred():
            child = Subprocess(words, shell=shell, variables=variables, stdin=subprocess.PIPE)
        child.feed(to_json(value, indent=None).encode() + b"\n")
        ended = False
        while not ended:
            with interrupts.deferred():
                ended = child.has_ended()
        fault = child.wait()
    except KeyboardInterrupt:
        if child is not None:
            interrupts.ignore()
            child.stop(number=interrupts.number)
            child.wait()
        raise
    if fault:
        raise Failure(f"Error: the child failed: {fault}")
