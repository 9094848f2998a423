"""Who may see and do what, beside a real Consul: every endpoint, asked by many kinds of tokens.

The status and every text in the response are compared, not its form, which other tests cover. In
the gate each request is asked at a server by a third of the tokens, in turn; a long run asks it
by all, also at client agents and where what no rule speaks of is allowed.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from support import processes
from support.agent_pair import has_root
from support.cases.acl_matrix import (
    DATA,
    EXISTENCE_HIDDEN,
    MADE_ANEW,
    MANAGEMENT,
    OF_SERVERS,
    OTHERWISE,
    READS,
    SECRETS,
    STATUS_ALONE,
    WRITES,
    made,
)
from support.differential import ADDRESS, INSTANT, OWN_NODE, UUID
from support.error_wording import gist, without_wording
from support.polling import attempts, wait_for
from support.processes import Agent, Response
from support.soak import ALL_CASES
from support.todays_consul import Answer, as_in_1_8, expected

from lictor.registry.http.routing.datacenter import RPC_ERROR_PREFIX

pytestmark = [
    pytest.mark.slow,
    pytest.mark.needs_consul,
]

THIRDS = 1 if ALL_CASES else 3
SETUPS = [
    ("deny", False),
    *([("deny", True), ("allow", False), ("allow", True)] if ALL_CASES else []),
]
"""The default policy, and whether a client agent is asked."""

ENCRYPT = "-encrypt=3lg9DxVfKNzI8O+IQ5Ek+Q=="


class Side:
    """An agent with what there is to be seen, and by whom."""

    def __init__(self, agent: Agent) -> None:
        self.agent = agent
        self.ids: dict[str, str] = {}
        for method, path, body in made():
            assert self.ask(method, path, body).status == 200, (path, body)
        self.fill()

    def ask(self, method: str, path: str, body: bytes = b"", secret: str = MANAGEMENT) -> Response:
        for name, value in self.ids.items():
            path = path.replace(f"{{{name}}}", value)
        headers = {"X-Consul-Token": secret} if secret else {}
        return self.agent.request(method, path, body or None, headers)

    def fill(self) -> None:
        """Put back what is gone, as it was."""
        for path in ("/v1/query", "/v1/connect/intentions"):
            for one in self.ask("GET", path).json():
                self.ask("DELETE", f"{path}/{one['ID']}")
        for method, path, body in DATA:
            answer = self.ask(method, path, body)
            assert answer.status == 200, (path, body, answer.text)
            if path in {"/v1/query", "/v1/connect/intentions"}:
                decoded = json.loads(body)
                ends = (
                    decoded.get("SourceName", "").replace("*", "any"),
                    decoded.get("DestinationName"),
                )
                self.ids[decoded.get("Name") or "-".join(ends)] = answer.json()["ID"]
        made_session = self.ask("PUT", "/v1/session/create", b'{"Checks": []}')
        self.ids["session"] = made_session.json()["ID"]

    def expected(self, method: str, path: str, body: bytes, secret: str) -> Response | Answer:
        """What today's Consul answers, if this side is 1.8.7."""
        return expected(method, path, body, partial(self.ask, secret=secret))


def _bearers(number: int, method: str, path: str) -> dict[str, str]:
    """The secrets of the bearers whose turn it is at request ``number``."""
    return {
        who: secret
        for position, (who, secret) in enumerate(SECRETS.items())
        if (position + number) % THIRDS == 0 and (who, method, path) not in OTHERWISE
    }


def _replies(answer: Response, path: str) -> object:
    if path in STATUS_ALONE and answer.status == 200:
        return answer.status
    try:
        return answer.status, sorted(set(_texts(without_wording(as_in_1_8(answer.json())))))
    except ValueError:
        text = _plain(answer.text)
        return answer.status, gist(text) if answer.status >= 400 else text


def _is_hidden(policy: str, who: str, request: str, reply: object) -> bool:
    """Whether ``reply`` is the denial that stands for both an existing and a missing object."""
    if who == "unknown":
        is_denied = reply == (403, gist("ACL not found"))
    else:  # under default allow, only a read rule for every name denies all writes of a kind
        reads_all = who == "read-all" or (who == "node" and "/v1/agent/service/" in request)
        is_restricted = policy == "deny" or reads_all
        is_denied = is_restricted and "Permission denied" in str(reply)
    return is_denied and any(
        request.startswith(start) and who not in answered
        for start, answered in EXISTENCE_HIDDEN.items()
    )


def _texts(value: Any) -> Iterator[str]:
    if isinstance(value, dict):
        for key, part in value.items():
            if not key.endswith(("Hash", "Index", "ID", "Address", "Addresses", "Meta")):
                yield from (_plain(key), *_texts(part))
    elif isinstance(value, list):
        for part in value:
            yield from _texts(part)
    elif isinstance(value, str):
        yield _plain(value)


def _plain(text: str) -> str:
    """``text`` without what an agent makes up."""
    for pattern in (UUID, INSTANT, ADDRESS):
        text = pattern.sub("~", text)
    return text.removeprefix(RPC_ERROR_PREFIX)  # which client agents leave out here and there


def settings(policy: str) -> list[str]:
    tokens = f'tokens {{ master = "{MANAGEMENT}" agent = "{MANAGEMENT}" }}'
    acl = f'-hcl=acl {{ enabled = true default_policy = "{policy}" {tokens} }}'
    return [acl, "-hcl=connect { enabled = true }", ENCRYPT]


def until_known(agent: Agent, name: str) -> None:
    """Wait until the agent's own node is in the catalog as it will be."""
    for _ in attempts(f"{name} in the catalog", seconds=40):
        agent.check_running()
        try:
            found = agent.request(
                "GET", f"/v1/catalog/node/{name}", headers={"X-Consul-Token": MANAGEMENT}
            )
        except OSError:
            continue
        if found.status == 200 and (found.json() or {}).get("Node", {}).get("TaggedAddresses"):
            return


def until_healthy(agent: Agent) -> None:
    """Wait until autopilot has looked at the server: Consul answers 429 before."""
    for _ in attempts("autopilot's first look", seconds=40):
        headers = {"X-Consul-Token": MANAGEMENT}
        if agent.request("GET", "/v1/operator/autopilot/health", headers=headers).status == 200:
            return


@contextmanager
def running(make: Any, directory: Path, policy: str, *, client: bool) -> Iterator[Side]:
    """An agent with ACLs; for a client, one with a server of its own."""
    agents = []
    try:
        arguments = settings(policy)
        if client:
            server = make(directory / "server", name="server", arguments=arguments)
            agents.append(server)
            server.launch()
            until_known(server, "server")
            join = f"-retry-join=127.0.0.1:{server.ports.serf_lan}"
            arguments = [*arguments, "-server=false", "-bootstrap-expect=0", join]
        agent = make(directory / "agent", name=OWN_NODE, arguments=arguments)
        agents.append(agent)
        agent.launch()
        until_known(agent, OWN_NODE)
        until_healthy(agent)
        wait_for("the CA's root", lambda: has_root(agent))
        yield Side(agent)
    finally:
        for agent in agents:
            agent.kill()


@pytest.mark.parametrize(("policy", "client"), SETUPS)
def test_every_token_has_the_same_access_as_in_consul(
    policy: str, *, client: bool, tmp_path: Path
) -> None:
    found = []
    with (
        running(processes.consul, tmp_path / "theirs", policy, client=client) as theirs,
        running(processes.lictor, tmp_path / "ours", policy, client=client) as ours,
    ):
        requests = [*(("GET", path, b"") for path in READS), *WRITES]
        for number, (method, path, body) in enumerate(requests):
            if client and path in OF_SERVERS:
                continue
            for who, secret in _bearers(number, method, path).items():
                wanted = theirs.expected(method, path, body, secret)
                response = ours.ask(method, path, body, secret)
                got = _replies(response, path)
                if isinstance(wanted, Answer):
                    is_same = wanted.matches(response)
                else:
                    is_same = got == (wanted := _replies(wanted, path))
                if not (is_same or _is_hidden(policy, who, f"{method} {path}{body.decode()}", got)):
                    found.append(f"{method} {path} {body[:150]!r} {who}: {got}, not {wanted}")
            if method != "GET" and path.startswith(MADE_ANEW):
                for side in (theirs, ours):
                    side.fill()
    assert not found, "\n".join(found)
