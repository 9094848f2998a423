"""Generated HTTP checks send the same requests, and get the same verdicts, as Consul's."""

from __future__ import annotations

import asyncio
import os
import re
from contextlib import ExitStack
from itertools import batched
from random import Random

import pytest
import uvloop
from support import processes
from support.cases.http_check_cases import DEVIATIONS, generated_case
from support.check_targets import Targets
from support.polling import eventually

SEED = int(os.environ.get("SEED", "0"))
COUNT = 1000
TIMEOUTS = ("3s", "6s", "12s")
"""A case that differs runs again, since a busy machine can delay its target beyond the timeout."""
ANSWERED = re.compile(r"(?s)HTTP \S+ .*?: (\d{3}) .*?Output: (.*)")


async def first_results(agent, product, targets, numbers, timeout):
    """Run the checks of these cases, and return the status and output of each."""
    # Consul waits for a random part of the interval, and Lictor does not
    interval = f"{1 + len(numbers) // 100}s" if product == "consul" else "24h"
    names, results = [], {}
    for batch in batched(numbers, 7, strict=False):
        checks = [
            {"CheckID": str(number), "Interval": interval, "Timeout": timeout}
            | targets.check(product, number)
            for number in batch
        ]
        names.append(f"web-{batch[0]}")
        body = {"Name": names[-1], "Checks": checks}
        await asyncio.to_thread(agent.put, "/v1/agent/service/register", body)

    async def has_all_results():
        for name, check in (await asyncio.to_thread(agent.get, "/v1/agent/checks")).items():
            if check["Output"]:
                results.setdefault(int(name), (check["Status"], check["Output"]))
        return len(results) == len(numbers)

    await eventually(has_all_results, interval=1.0)
    for name in names:
        await asyncio.to_thread(agent.put, f"/v1/agent/service/deregister/{name}")
    return results


def request_parts(requests):
    """Each part of each request. Consul alone tells a redirect's target the URL before it."""
    return {
        (hop, position, part)
        for hop, request in requests.items()
        for position, part in enumerate(
            [request.line, request.body, *(it for it in request.headers if it[0] != b"Referer")]
        )
    }


def shown(case, output):
    """The status and body in a check's output. Lictor also decompresses what it did not ask for."""
    answered = ANSWERED.fullmatch(output)
    is_comparable = not {"Accept-Encoding", "Range"} & case.check["Header"].keys()
    return answered and (answered[1], is_comparable and answered[2])


def difference(case, results, requests):
    """How the products differ on ``case``, or nothing. Consul is first in both pairs."""
    (verdict, output), (our_verdict, our_output) = results
    outputs = f"{verdict} {output!r:.200}; Lictor: {our_verdict} {our_output!r:.200}"
    if case.deviation:
        return "" if case.deviation == {"consul": verdict, "lictor": our_verdict} else outputs
    if (verdict, shown(case, output)) != (our_verdict, shown(case, our_output)):
        return outputs
    theirs, ours = map(request_parts, requests)
    if theirs != ours:
        missing, extra = (min(it, default=None) for it in (theirs - ours, ours - theirs))
        return f"sent {extra!r:.200} instead of {missing!r:.200}"
    return ""


async def differences(agents, cases):
    numbers = range(len(cases))
    async with Targets(cases) as targets:
        for timeout in TIMEOUTS:
            results = [
                await first_results(agent, product, targets, numbers, timeout)
                for product, agent in agents.items()
            ]
            found = {
                number: difference(
                    cases[number],
                    [each[number] for each in results],
                    [targets.requests[product, number] for product in agents],
                )
                for number in numbers
            }
            numbers = [number for number in numbers if found[number]]
            if not numbers:
                break
    return [f"{number}: {found[number]}" for number in numbers]


@pytest.mark.needs_consul
@pytest.mark.timeout(300)
def test_generated_checks_have_consuls_requests_and_verdicts(tmp_path):
    rng = Random(SEED)
    cases = [*(generated_case(rng) for _ in range(COUNT)), *DEVIATIONS]
    agents = {
        "consul": processes.consul(tmp_path / "consul"),
        "lictor": processes.lictor(tmp_path / "lictor"),
    }
    with ExitStack() as stack:
        for agent in agents.values():
            agent.durable = False
            agent.start()
            stack.callback(agent.kill)
        found = uvloop.run(differences(agents, cases), debug=False)
    assert not found, "\n".join([f"{len(found)} differences", *found[:100]])
