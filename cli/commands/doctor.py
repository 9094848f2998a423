"""``lictor doctor``: checks a cluster, and prints each fault with its cause and its fix."""

from __future__ import annotations

from collections import Counter
from itertools import groupby
from typing import Final

import msgspec

from lictor.cli.api.settings import Http
from lictor.cli.console.flags import BOOL, flag
from lictor.cli.console.formats import format_flag, wants_json
from lictor.client.errors import AgentError, RateLimited, Unreachable
from lictor.client.http.blocking import HTTPClient
from lictor.client.http.settings import variable
from lictor.process.json_output import to_json
from lictor.process.terminal import echo, echo_data, echo_styled

from .base import command

DOCTOR: Final = "/v1/lictor/doctor"

EXIT_WARNING: Final = 1
EXIT_ERROR: Final = 2

COLORS: Final = {"ok": "green", "warning": "yellow", "error": "red"}


class Finding(msgspec.Struct, frozen=True, rename="pascal"):
    """One fault."""

    severity: str
    subject: str
    cause: str
    fix: str


class Check(msgspec.Struct, frozen=True, rename="pascal", omit_defaults=True):
    """The outcome of one check."""

    code: str
    group: str
    title: str
    status: str
    findings: tuple[Finding, ...]
    omitted: int = 0
    reason: str = ""
    fault: str = ""


class Diagnosis(msgspec.Struct, frozen=True, rename="pascal", omit_defaults=True):
    """The response of the doctor endpoint."""

    checks: tuple[Check, ...]


@command("doctor", http=Http.SERVER)
@flag("-all", BOOL, "Also list the checks that passed or were skipped.")
@format_flag
def doctor(agent: HTTPClient, all: bool, format: str) -> int:
    """Checks the servers, agents, certificates, services and proxies of a datacenter.

    Prints what is wrong, errors first. Each finding has a stable code, its cause
    and a fix. JSON always has every check.

    A check that the token may make only in part is skipped, unless it finds a
    fault; the policy builtin/global-read-only allows all of them. A token that
    reads nothing is an error.

    Exits 0 without findings, 1 with warnings only, and 2 with errors, so it can
    run as a script check.

    LICTOR_SERVER_ADDRS may list the servers' addresses, separated by spaces. If
    the agent is one of them and is down, the others are asked in turn.

    $ lictor doctor
    $ lictor doctor -format=json
    """
    as_json = wants_json(format)
    diagnosis = _diagnose(agent)
    if as_json:
        echo_data(to_json(msgspec.to_builtins(diagnosis)))
    else:
        _print(diagnosis.checks, with_all=all)
    statuses = {check.status for check in diagnosis.checks}
    return EXIT_ERROR if "error" in statuses else EXIT_WARNING if "warning" in statuses else 0


def _diagnose(agent: HTTPClient) -> Diagnosis:
    try:
        return agent.get(DOCTOR).decode(Diagnosis)
    except AgentError as error:
        finding = Finding("error", "agent", str(error), _fix_for(error))
        failed = Check(
            "agent-unreachable",
            "agents",
            "The agent answers",
            "error",
            (finding,),
            fault="The request to the agent failed",
        )
        others = _checks_of_another_server(agent) if isinstance(error, Unreachable) else ()
        return Diagnosis((failed, *others))


def _fix_for(error: AgentError) -> str:
    if isinstance(error, RateLimited):
        return "The agent runs, but is at the limit that it names. Try again, or raise that limit."
    if isinstance(error, Unreachable) and error.sent:
        return (
            "The port accepts connections. Check -http-addr and the TLS flags, and whether the "
            "agent hangs, is out of open files or is at limits.http_max_conns_per_client."
        )
    return "Start the agent, or correct -http-addr, the TLS flags or the token."


def _checks_of_another_server(agent: HTTPClient) -> tuple[Check, ...]:
    """An agent outside the list may be of another cluster, whose token must not go to these."""
    addresses = variable("SERVER_ADDRS").split()
    if agent.settings.address not in addresses:
        return ()
    addresses.remove(agent.settings.address)
    for address in addresses:
        echo(f"Trying the server at {address}", err=True)
        server = HTTPClient(msgspec.structs.replace(agent.settings, address=address))
        try:
            return server.get(DOCTOR).decode(Diagnosis).checks
        except AgentError as error:
            echo(f"Warning: {error}", err=True)
    return ()


def _print(checks: tuple[Check, ...], *, with_all: bool) -> None:
    failed = sorted((it for it in checks if it.findings), key=lambda it: it.status != "error")
    for check in failed:
        _print_check(check)
        echo("")
    counts = Counter(check.status for check in checks)
    if with_all:
        others = (check for check in checks if not check.findings)
        for group, members in groupby(others, key=lambda check: check.group):
            echo_styled(group, bold=True)
            for check in members:
                _print_check(check)
            echo("")
    elif not failed:
        echo("No findings." + (" -all says why checks were skipped." if counts["skipped"] else ""))
    echo(", ".join(f"{counts[each]} {each}" for each in (*COLORS, "skipped") if counts[each]))


def _print_check(check: Check) -> None:
    title = (check.fault or f"Failed check: {check.title}") if check.findings else check.title
    echo_styled(f"{check.status:<8} {title} [{check.code}]", color=COLORS.get(check.status))
    for fix, findings in groupby(check.findings, key=lambda finding: finding.fix):
        echo(*(f"         {each.subject}: {each.cause}" for each in findings))
        echo(f"         Fix: {fix}")
    if check.omitted:
        echo(f"         and {check.omitted} more")
    if check.reason:
        echo(f"         {'Incomplete: ' if check.findings else ''}{check.reason}")
