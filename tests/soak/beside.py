"""Send generated requests to an agent and to a real Consul, and print the differences.

PYTHONPATH=tests python -m soak.beside --seed 7 --stories 100          # durable servers
PYTHONPATH=tests python -m soak.beside --dev                           # development agents
PYTHONPATH=tests python -m soak.beside --story 7.31                    # one story again
"""

from __future__ import annotations

import argparse
import difflib
import json
import re
import sys
import tempfile
import time
from collections import deque
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

from support import processes
from support.agent_pair import begin_virtual_addresses, knows_itself
from support.cases.http_grammar import KINDS, stories
from support.differential import OWN_NODE, Step, Story, StoryRun, ask
from support.polling import attempts
from support.processes import Agent

SHOWN_LINES = 14
NO_ANSWER = "no answer"
CRASHED = "status 0"
"""The placeholder for a connection that closed without a response."""

CACHED = ("X-Cache: ", "Age: ")
"""Headers that report cache hits; the two do not cache by the same keys."""

REMEMBERED = 8
"""Writes that are shown before the step that was answered differently."""


class Pair:
    """Ours and theirs, made alike; both anew when one has ended."""

    def __init__(self, *, dev: bool) -> None:
        self._dev = dev
        self._agents: list[Agent] = []

    def urls(self) -> tuple[str, str]:
        """Where they are reached, with nothing in them."""
        if not self._agents or not all(map(_is_tidy, self._agents)):
            self.stop()
            self._agents = [self._start(make) for make in (processes.lictor, processes.consul)]
        ours, theirs = self._agents
        return ours.url, theirs.url

    def _start(self, make: Any) -> Agent:
        directory = Path(tempfile.mkdtemp(prefix="beside-"))
        agent: Agent = make(directory, name=OWN_NODE, arguments=["-hcl=connect { enabled = true }"])
        agent.durable = not self._dev
        agent.start()
        for _ in attempts("a ready agent", seconds=20):
            if knows_itself(agent):
                if make is processes.lictor:
                    begin_virtual_addresses(agent)
                return agent
        raise AssertionError("unreachable")

    def stop(self) -> None:
        """End both."""
        for agent in self._agents:
            agent.kill()
        self._agents = []


def _is_tidy(agent: Agent) -> bool:
    """Whether ``agent`` still takes registrations, and has nothing left."""
    try:
        ask(agent.url, Step("PUT", "/v1/agent/service/register", b'{"Name":"there"}'))
        there = ask(agent.url, Step("GET", "/v1/agent/service/there")).status == 200
        StateCleaner(agent.url).sweep()
    except OSError:
        return False
    return there


class StateCleaner:
    """Takes away whatever a story may have left in an agent."""

    def __init__(self, url: str) -> None:
        self._url = url

    def sweep(self) -> None:
        """Leave the agent as if nothing had been."""
        for service in self._read("/v1/agent/services") or ():
            self._put(f"/v1/agent/service/deregister/{quote(service, safe='')}")
        for check in self._read("/v1/agent/checks") or ():
            self._put(f"/v1/agent/check/deregister/{quote(check, safe='')}")
        for session in self._read("/v1/session/list") or ():
            self._put(f"/v1/session/destroy/{session['ID']}")
        for path in ("/v1/query", "/v1/connect/intentions"):
            for record in self._read(path) or ():
                self._delete(f"{path}/{record['ID']}")
        for kind in [*reversed(KINDS), *reversed(KINDS)]:  # some are held by others
            for entry in self._read(f"/v1/config/{kind}") or ():
                self._delete(f"/v1/config/{kind}/{quote(entry['Name'], safe='')}")
        self._sweep_catalog()
        self._delete("/v1/kv/?recurse")

    def _sweep_catalog(self) -> None:
        path = "/v1/catalog/deregister"
        for node in self._read("/v1/catalog/nodes") or ():
            if node["Node"] != OWN_NODE:
                self._put(path, {"Node": node["Node"]})
        for service in (self._read(f"/v1/catalog/node/{OWN_NODE}") or {}).get("Services", ()):
            if service != "consul":
                self._put(path, {"Node": OWN_NODE, "ServiceID": service})
        for check in self._read(f"/v1/health/node/{OWN_NODE}") or ():
            if check["CheckID"] != "serfHealth":
                self._put(path, {"Node": OWN_NODE, "CheckID": check["CheckID"]})

    def _read(self, path: str) -> Any:
        try:
            return json.loads(ask(self._url, Step("GET", path)).body)
        except ValueError:
            return None

    def _put(self, path: str, body: Any = None) -> None:
        ask(self._url, Step("PUT", path, json.dumps(body).encode() if body else b""))

    def _delete(self, path: str) -> None:
        ask(self._url, Step("DELETE", path))


def played(story: Story, ours: str, theirs: str) -> Iterator[tuple[Step, list[str], list[str]]]:
    """Each step that was answered differently: the difference, and what was written before."""
    left, right = StoryRun(theirs, story), StoryRun(ours, story)
    before: deque[str] = deque(maxlen=REMEMBERED)
    for step in story.steps:
        expected, got = _answer(left.expect, step), _answer(right.step, step, left.listed)
        if expected[0] == NO_ANSWER:
            return  # it may be gone, or wait for ever; what follows says nothing
        if expected != got and expected[0] != CRASHED:
            lines = difflib.unified_diff(expected, got, n=0, lineterm="")
            found = [line for line in lines if not line.startswith(("---", "+++", "@@"))]
            yield step, found, list(before)
        if step.method != "GET":
            before.append(f"{expected[0]}: {str(step)[:400]}")


def _answer(play: Callable[..., list[str]], *arguments: Any) -> list[str]:
    try:
        return [line for line in play(*arguments) if not line.startswith(CACHED)]
    except (OSError, ValueError, IndexError) as error:
        return [NO_ANSWER, type(error).__name__]


def whole(step: Step) -> str:
    """``step`` with its body, as far as one wants to read it."""
    body = (step.body or b"")[:1500]
    return f"{step.method} {step.path} {body!r} {dict(step.headers) or ''}"


def kind_of(step: Step, found: list[str]) -> str:
    """What makes two differences the same one."""
    path = "/".join(step.path.partition("?")[0].split("/")[2:4])
    shape = re.sub(r"\d+", "#", " ".join(sorted({line[:60] for line in found[:4]})))
    return f"{step.method} {path} {shape}"


def main() -> None:
    """Play the stories that are asked for."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--stories", type=int, default=100)
    parser.add_argument("--story", default="", help="play this one only")
    parser.add_argument("--dev", action="store_true", help="development agents")
    arguments = parser.parse_args()
    seed = int(arguments.story.partition(".")[0]) if arguments.story else arguments.seed
    count = int(arguments.story.partition(".")[2]) + 1 if arguments.story else arguments.stories
    chosen = stories(seed, count)[-1 if arguments.story else 0 :]
    pair = Pair(dev=arguments.dev)
    kinds: dict[str, int] = {}
    steps, began = 0, time.monotonic()
    for story in chosen:
        ours, theirs = pair.urls()
        steps += len(story.steps)
        for step, found, before in played(story, ours, theirs):
            kind = kind_of(step, found)
            kinds[kind] = kinds.get(kind, 0) + 1
            if kinds[kind] == 1 or arguments.story:
                print(f"\n=== {story.name}: {whole(step)}")
                if arguments.story:
                    print(*before, sep="\n", end="\n\n")
                print(*(line[:600] for line in found[:SHOWN_LINES]), sep="\n", flush=True)
    pair.stop()
    spent = time.monotonic() - began
    print(f"\n{steps} requests, {sum(kinds.values())} differ, {len(kinds)} kinds, {spent:.0f} s")
    sys.exit(bool(kinds))


if __name__ == "__main__":
    main()
