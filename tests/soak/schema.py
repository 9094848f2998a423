"""Schemathesis over the whole OpenAPI document: no 500 that a real Consul would not give.

PYTHONPATH=tests python -m soak.schema --seed 7 --examples 100
PYTHONPATH=tests python -m soak.schema --seed 7 --only /v1/acl/ --explained
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from support import processes
from support.schema.schema_requests import operations
from support.schema.schema_runner import Runner, Verdict
from support.schema.schema_state import PopulatedAgent

SHOWN = 3
"""Remarks of one verdict that are shown for one operation; all are counted."""


def show(runner: Runner, label: str, *, explained: bool) -> None:
    """Print the findings of one operation."""
    for verdict in Verdict:
        observations = [
            one for one in runner.observations if (one.operation, one.verdict) == (label, verdict)
        ]
        for observation in sorted(observations, key=lambda one: len(str(one.asked)))[:SHOWN]:
            if explained or observation.is_finding:
                print(
                    f"FAILED {observation}" if observation.is_finding else observation, flush=True
                )


def sum_up(runner: Runner, *, seconds: float) -> None:
    """Print what was asked, and what became of it."""
    modes = ", ".join(f"{count} {mode}" for mode, count in runner.modes.items())
    sent, covered = runner.asked.total(), len(runner.asked)
    print(f"{sent} requests ({modes}), {covered} operations, {seconds:.0f} s")
    for verdict in Verdict:
        print(f"{runner.verdicts[verdict]:7}  {verdict.value}")
    print("never done:", ", ".join(label for label in runner.asked if not runner.done[label]))


def main() -> None:
    """Play the operations that are asked for."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--examples", type=int, default=50, help="of each operation and mode")
    parser.add_argument("--only", default="", help="operations with this in method and path")
    parser.add_argument("--explained", action="store_true", help="show what is no finding, too")
    arguments = parser.parse_args()
    began = time.monotonic()
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="schema-")))
        ours, theirs = PopulatedAgent(processes.lictor, directory / "ours"), None
        stack.callback(ours.close)
        if processes.consul_binary():
            theirs = PopulatedAgent(processes.consul, directory / "theirs")
            stack.callback(theirs.close)
        runner = Runner(ours, theirs)
        for operation in operations(ours.agent.get("/v1/lictor/openapi.json")):
            if arguments.only in operation.label:
                runner.play(operation, seed=arguments.seed, examples=arguments.examples)
                show(runner, operation.label, explained=arguments.explained)
    sum_up(runner, seconds=time.monotonic() - began)
    sys.exit(any(observation.is_finding for observation in runner.observations))


if __name__ == "__main__":
    main()
