"""Sends generated requests and classifies the responses; each 500 is compared with a real Consul.

Consul refuses with 500 what its servers refuse, so that status alone says little. A surprise says
``internal error`` or nothing, ends the connection, or leaves a traceback: none may happen. Any
other 500 is asked of Consul, which has been sent every write too, and so holds the same.
"""

from __future__ import annotations

import http.client
import json
import random
import re
from collections import Counter
from contextlib import closing
from dataclasses import dataclass, replace
from enum import Enum
from typing import Any

from schemathesis import GenerationMode

from support.schema.schema_requests import LEAVE, GeneratedRequest, RequestBuilder, cases
from support.schema.schema_state import MANAGEMENT, PopulatedAgent

STREAMS = ("/v1/agent/monitor", "/v1/agent/metrics/stream", "/v1/lictor/stream", "/v1/lictor/tap/")
NO_ANSWER = 0
GONE = ("ConnectionRefusedError", "TimeoutError")
"""The placeholder for the response of a process that has ended or hangs."""

NEWER_PARAMETERS = frozenset({"after", "merge-central-config", "pem", "servicename"})
NEWER_MEMBERS = frozenset(
    {"TemplatedPolicies", "Locality", "Permissions", "Targets", "BindVars", "TokenNameFormat"}
    | {"TLSServerName", "TCPUseTLS", "UDP", "H2PING", "H2PingUseTLS", "OSService"}
    | {"DisableRedirects", "FailuresBeforeWarning"}
)
"""What 1.8.7 passes over or refuses, and we look at: docs/reference/deviations.md."""

LEGACY_TOKENS = tuple(
    f"/v1/acl/{verb}" for verb in ("list", "info", "create", "update", "clone", "destroy")
)
"""1.8.7 ignores ``dc`` on these paths."""

BEFORE_AUTHORIZATION = (
    "Failed to create boolean expression evaluator: ",
    "the service needs its name",
)
"""Errors in the request itself that we report before the token is checked: deviations.md."""


class Verdict(Enum):
    """What became of a request."""

    DONE = "done"
    REFUSED = "refused, with another status than 500"
    ALIKE = "500, as Consul"
    UNCOMPARED = "500 in words, and no Consul to ask"
    NEWER_ENDPOINT = "500 in words, of an endpoint that 1.8.7 does not have"
    NEWER_FIELD = "500 in words, for a parameter, member or letter that 1.8.7 does not have"
    CONSUL_FAILS = "500 in words, where Consul gives no answer"
    INVALID_FIRST = "500 in words for an invalid request, which Consul denies first"
    DIVERGED = "500 in words, but not unlike Consul once both hold the same again"
    UNLIKE = "FINDING: 500, where Consul answers otherwise"
    BROKEN = "FINDING: internal error, no answer, or a traceback"


@dataclass(frozen=True)
class Answer:
    """A status, or :data:`NO_ANSWER`, and what was said."""

    status: int
    text: str

    def __str__(self) -> str:
        return f"{self.status} {self.text[:300]!r}"


UNPRINTABLE = Answer(400, "")
"""What Consul says of a path with a letter that its Unicode does not have yet."""


@dataclass(frozen=True)
class Observation:
    """A request that is a finding, or would be one but for its verdict."""

    verdict: Verdict
    operation: str
    asked: GeneratedRequest
    ours: Answer
    theirs: Answer | None
    logged: str

    @property
    def is_finding(self) -> bool:
        return self.verdict in {Verdict.UNLIKE, Verdict.BROKEN}

    def __str__(self) -> str:
        answers = f"ours:   {self.ours}\nConsul: {self.theirs}"
        return f"=== {self.verdict.value}\n{self.asked}\n{answers}\n{self.logged[-1500:]}"


def send(side: PopulatedAgent, request: GeneratedRequest) -> Answer:
    """The answer to one request; of a stream, its head alone."""
    agent = side.agent
    with closing(http.client.HTTPConnection(agent.host, agent.ports.http, timeout=15)) as line:
        try:
            line.request(
                request.method, request.target, request.body, {"X-Consul-Token": request.token}
            )
            with line.getresponse() as answer:
                endless = request.path.startswith(STREAMS) and answer.status == 200
                return Answer(answer.status, "" if endless else answer.read().decode("latin-1"))
        except (OSError, http.client.HTTPException) as error:
            return Answer(NO_ANSWER, repr(error))


class Runner:
    """Plays operations against ``ours``; without ``theirs``, only what breaks it is found."""

    def __init__(self, ours: PopulatedAgent, theirs: PopulatedAgent | None = None) -> None:
        self._ours, self._theirs = ours, theirs
        self._written = self._diverged = False
        self.asked: Counter[str] = Counter()
        self.done: Counter[str] = Counter()
        """By operation, the requests that were answered with 200."""
        self.modes: Counter[str] = Counter()
        self.verdicts: Counter[Verdict] = Counter()
        self.observations: list[Observation] = []

    def play(self, operation: Any, *, seed: int, examples: int) -> None:
        """So many requests that keep to the description, and so many that do not."""
        if self._written:
            self._restore()
        builder = RequestBuilder(operation, random.Random(f"{seed} {operation.label}"))
        for mode in GenerationMode:
            for case in cases(operation, mode, seed=seed, examples=examples):
                self.modes[mode.value] += 1
                self._try(operation, builder.request(case, self._ours.ids))
                if operation.label == LEAVE and self.done[LEAVE]:
                    return

    def _try(self, operation: Any, request: GeneratedRequest) -> None:
        compared = operation.definition.raw["x-since"] == "1.8"
        diverged = self._diverged
        ours, theirs = self._ask(request, compared=compared)
        logged = self._ours.news()
        if _is_broken(ours) or "Traceback" in logged:
            verdict = Verdict.BROKEN
        elif ours.status != 500:
            verdict = Verdict.DONE if ours.status == 200 else Verdict.REFUSED
        elif theirs is None:
            verdict = Verdict.UNCOMPARED if compared else Verdict.NEWER_ENDPOINT
        else:
            verdict = self._compare(request, ours, theirs, diverged=diverged)
        self.asked[operation.label] += 1
        self.done[operation.label] += verdict is Verdict.DONE
        self.verdicts[verdict] += 1
        if verdict not in {Verdict.DONE, Verdict.REFUSED, Verdict.ALIKE, Verdict.UNCOMPARED}:
            logged = logged if verdict is Verdict.BROKEN else ""
            self.observations.append(
                Observation(verdict, operation.label, request, ours, theirs, logged)
            )
        if ours.status == NO_ANSWER or (theirs and theirs.text.startswith(GONE)):
            self._restore()

    def _ask(
        self, request: GeneratedRequest, *, compared: bool = True
    ) -> tuple[Answer, Answer | None]:
        """Our answer, and Consul's where it was a write or a 500."""
        ours, theirs = send(self._ours, request), None
        writes = request.method != "GET"
        if self._theirs and compared and (writes or ours.status == 500):
            theirs = send(self._theirs, _translated(request, self._ours.ids, self._theirs.ids))
        taken = [answer is not None and answer.status == 200 for answer in (ours, theirs)]
        self._written |= writes and any(taken)
        self._diverged |= writes and taken[0] != taken[1]
        return ours, theirs

    def _compare(
        self, request: GeneratedRequest, ours: Answer, theirs: Answer, *, diverged: bool
    ) -> Verdict:
        if theirs.status == 500:
            return Verdict.ALIKE
        if theirs.status == NO_ANSWER:
            return Verdict.CONSUL_FAILS
        if theirs.status == 403 and ours.text.startswith(BEFORE_AUTHORIZATION):
            return Verdict.INVALID_FIRST
        if diverged and not self._differs_anew(request):
            return Verdict.DIVERGED
        older = _as_of_old(request, self._unheeded(request))
        if theirs == UNPRINTABLE:
            older = replace(older, path=re.sub(r"(%[89A-F][0-9A-F])+", "x", older.path))
        if older != request and not self._differs_anew(older):
            return Verdict.NEWER_FIELD
        return Verdict.UNLIKE

    def _unheeded(self, request: GeneratedRequest) -> frozenset[str]:
        """The parameters that 1.8.7 does not know here; whether it filters, it is asked."""
        assert self._theirs is not None
        if request.method == "DELETE" and request.path.startswith("/v1/config/"):
            return NEWER_PARAMETERS | {"cas"}
        if request.path.startswith("/v1/agent/force-leave/"):
            return NEWER_PARAMETERS | {"wan"}
        if request.path.startswith(LEGACY_TOKENS):
            return NEWER_PARAMETERS | {"dc", "filter"}
        nonsense = replace(request, query=(("filter", "("),), token=MANAGEMENT)
        if request.method == "GET" and send(self._theirs, nonsense).status != 500:
            return NEWER_PARAMETERS | {"filter"}
        return NEWER_PARAMETERS

    def _differs_anew(self, request: GeneratedRequest) -> bool:
        """Whether we alone answer 500 when both have just been restored."""
        before = self._ours.ids
        self._restore()
        ours, theirs = self._ask(_translated(request, before, self._ours.ids))
        return ours.status == 500 and theirs is not None and theirs.status != 500

    def _restore(self) -> None:
        for side in filter(None, (self._ours, self._theirs)):
            side.restore()
        self._written = self._diverged = False


def _is_broken(answer: Answer) -> bool:
    silent = answer.status == 500 and answer.text in {"internal error", ""}
    return silent or answer.status == NO_ANSWER


def _translated(
    request: GeneratedRequest, ours: dict[str, str], theirs: dict[str, str]
) -> GeneratedRequest:
    """``request`` with the ids that another agent has chosen for the same records."""

    def summary(text: str) -> str:
        for kind, made in ours.items():
            text = text.replace(made, theirs[kind])
        return text

    query = tuple((name, summary(text)) for name, text in request.query)
    body = request.body and summary(request.body.decode("latin-1")).encode("latin-1")
    return replace(request, path=summary(request.path), query=query, body=body)


def _as_of_old(request: GeneratedRequest, unheeded: frozenset[str]) -> GeneratedRequest:
    """``request`` without what is newer than 1.8.7."""
    query = tuple(pair for pair in request.query if pair[0] not in unheeded)
    try:
        whole = json.loads(request.body or b"")
    except ValueError:
        return replace(request, query=query)
    newer = NEWER_MEMBERS | ({"Filter"} if request.path.startswith("/v1/query") else set())
    older = json.loads(
        request.body or b"",
        object_pairs_hook=lambda pairs: {k: v for k, v in pairs if k not in newer},
    )
    if request.path.startswith("/v1/acl/token") and isinstance(older, dict):
        older.pop("Name", None)  # its links have names in 1.8.7 too
    body = request.body if older == whole else json.dumps(older).encode()
    return replace(request, query=query, body=body)
