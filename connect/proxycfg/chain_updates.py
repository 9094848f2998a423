"""Decides when a new discovery chain replaces an upstream's current one. Pure.

A new chain is *warming* until the instances of its targets are known; used earlier, it would send
requests to clusters without endpoints. An invalid one is rejected, and the current one stays.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from lictor.connect.discovery.chain import Chain
from lictor.connect.discovery.route_rules import chain_problems

from .agent_api import AgentFailure, Question
from .watches import AgentResponses, instances_questions

WARMING_TIMEOUT: Final = 3.0
"""Seconds that a chain waits for its instances; another datacenter may not answer at all."""
BAD_FILTER: Final = "Failed to create boolean expression evaluator"


class ChainUpdates:
    """Keeps ``responses.chains`` at the newest usable chain of each upstream."""

    def __init__(self, responses: AgentResponses) -> None:
        self._responses = responses
        self._warming: dict[Question, tuple[Chain, float]] = {}
        self._problems: dict[Question, list[str]] = {}

    @property
    def rejected(self) -> list[str]:
        """What is wrong with the newest chains."""
        return [problem for problems in self._problems.values() for problem in problems]

    def offer(self, question: Question, chain: Chain, now: float) -> None:
        """Take the newest ``chain`` of an upstream."""
        current = self._responses.chains.setdefault(question, chain)
        problems = list(chain_problems(chain))
        # a chain that was invalid from the start is no better than the next invalid one
        usable = not problems or any(chain_problems(current))
        effect = "it is skipped" if usable else "the previous routes stay"
        self._problems[question] = [f"{each}; {effect}" for each in problems]
        before = self._warming.pop(question, None)
        if usable and current != chain:
            self._warming[question] = (chain, before[1] if before else now + WARMING_TIMEOUT)

    def watched(self, question: Question) -> Iterator[Chain]:
        """The current and the warming chain of an upstream, whose instances are needed."""
        if question in self._responses.chains:
            yield self._responses.chains[question]
        if question in self._warming:
            yield self._warming[question][0]

    def promote(self, failing: Mapping[Question, AgentFailure], now: float) -> None:
        """Make the chains current that are warm."""
        for question, (chain, deadline) in list(self._warming.items()):
            needed = instances_questions(chain, transparent=self._responses.transparent)
            missing = {id_: q for id_, q in needed.items() if q not in self._responses.instances}
            if invalid := [id_ for id_, q in missing.items() if BAD_FILTER in str(failing.get(q))]:
                del self._warming[question]
                self._problems[question] = [
                    f"service-resolver/{target.service}: the Filter of the subset"
                    f' "{target.service_subset}" is invalid; the previous routes stay'
                    for target in map(chain.targets.__getitem__, invalid)
                ]
            elif now >= deadline or all(each in failing for each in missing.values()):
                self._responses.chains[question] = self._warming.pop(question)[0]

    @property
    def deadline(self) -> float | None:
        """When :meth:`promote` must be called at the latest."""
        return min((deadline for _, deadline in self._warming.values()), default=None)

    def forget(self, question: Question) -> None:
        """Drop what belongs to a cancelled watch."""
        self._warming.pop(question, None)
        self._problems.pop(question, None)
