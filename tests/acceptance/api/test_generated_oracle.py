"""Generated requests against a real Consul, and which writes wake which blocking queries."""

from __future__ import annotations

import http.client
import json
import math
import threading
import time
from typing import NamedTuple

import pytest
from support.agent_pair import sides
from support.cases.http_cases_generated import lives, made_up
from support.differential import Story, differences
from support.polling import SECONDS, attempts
from support.processes import Agent
from support.soak import sample

pytestmark = [
    pytest.mark.slow,
    pytest.mark.needs_consul,
]


# An agent sends its first coordinate at a random time, which changes the order of `?near=n1`.
ours, theirs = sides("-hcl=disable_coordinates = true")


@pytest.mark.parametrize(
    "story", sample([*made_up(7, 8), *lives(7, 6)], 2), ids=lambda story: story.name
)
def test_generated_requests_are_answered_as_by_consul(
    story: Story, ours: Agent, theirs: Agent
) -> None:
    found = differences(story, ours.url, theirs.url)
    assert not found, "\n".join(found)


# -- indexes --------------------------------------------------------------------------------------

WATCHED = [
    "/v1/kv/mv-a",
    "/v1/kv/mv-missing",
    "/v1/kv/mv-?recurse",
    "/v1/kv/mv-?keys",
    "/v1/kv/other?recurse",
    "/v1/catalog/nodes",
    "/v1/catalog/services",
    "/v1/catalog/service/mv-web",
    "/v1/catalog/service/mv-db",
    "/v1/catalog/connect/mv-web",
    "/v1/catalog/node/mv-n1",
    "/v1/catalog/node-services/mv-n1",
    "/v1/health/node/mv-n1",
    "/v1/health/checks/mv-web",
    "/v1/health/state/any",
    "/v1/health/state/critical",
    "/v1/health/service/mv-web",
    "/v1/health/service/mv-db",
    "/v1/health/connect/mv-web",
    "/v1/health/service/mv-web?passing",
    "/v1/session/list",
    "/v1/session/node/n1",
    "/v1/query",
    "/v1/connect/intentions",
    "/v1/internal/ui/nodes",
    "/v1/internal/ui/services",
    "/v1/catalog/nodes?node-meta=a:b",
    "/v1/catalog/services?node-meta=a:b",
    "/v1/catalog/service/mv-web?tag=v1",
]


def registered(node: str, service: str = "", status: str = "", **more: object) -> tuple:
    entry: dict[str, object] = {"Node": node, "Address": more.pop("address", "10.3.0.1")}
    entry["NodeMeta"] = more.pop("meta", None)
    checks = []
    if service:
        entry["Service"] = {"ID": service, "Service": service, "Port": 80, **more}
    if status:
        checks.append({"CheckID": f"c-{service}", "Name": "c", "Status": status,
                       "ServiceID": service})  # fmt: skip
    return ("PUT", "/v1/catalog/register", json.dumps({**entry, "Checks": checks}))


def deregistered(**what: str) -> tuple:
    return ("PUT", "/v1/catalog/deregister", json.dumps(what))


PROXY = {"Kind": "connect-proxy", "Proxy": {"DestinationServiceName": "mv-web"}}
CHANGES = [
    ("PUT", "/v1/kv/mv-a", "1"),
    ("PUT", "/v1/kv/mv-a", "1"),
    ("PUT", "/v1/kv/mv-b", "1"),
    ("DELETE", "/v1/kv/mv-b", None),
    ("PUT", "/v1/kv/mv-missing", "x"),
    ("DELETE", "/v1/kv/mv-?recurse", None),
    registered("mv-n1", meta={"a": "b"}),
    registered("mv-n1", meta={"a": "b"}, address="10.3.0.9"),
    registered("mv-n1", "mv-web", meta={"a": "b"}),
    registered("mv-n1", "mv-web", meta={"a": "b"}),
    registered("mv-n1", "mv-web", "passing", meta={"a": "b"}, Tags=["v1"]),
    registered("mv-n1", "mv-web", "critical", meta={"a": "b"}, Tags=["v1"]),
    registered("mv-n2", "mv-db", "passing"),
    registered("mv-n1", "mv-web-proxy", meta={"a": "b"}, **PROXY),
    deregistered(Node="mv-n2", CheckID="c-mv-db"),
    deregistered(Node="mv-n2", ServiceID="mv-db"),
    deregistered(Node="mv-n1", ServiceID="mv-web-proxy"),
    deregistered(Node="mv-n2"),
    deregistered(Node="mv-n1"),
    ("PUT", "/v1/session/create", '{"Node":"n1","Checks":[]}'),
    ("PUT", "/v1/session/destroy/{made}", None),
    ("POST", "/v1/query", '{"Name":"mv-q","Service":{"Service":"x"}}'),
    ("DELETE", "/v1/query/{made}", None),
    ("POST", "/v1/connect/intentions",
     '{"SourceName":"mv-a","DestinationName":"mv-b","Action":"allow","SourceType":"consul"}'),
    ("DELETE", "/v1/connect/intentions/{made}", None),
    ("PUT", "/v1/txn", '[{"KV":{"Verb":"set","Key":"mv-a","Value":"eA=="}}]'),
    ("PUT", "/v1/txn", '[{"KV":{"Verb":"delete","Key":"mv-a"}}]'),
]  # fmt: skip


class Seen(NamedTuple):
    body: bytes
    index: int


class Watch:
    """One agent, with a blocking query on every watched path while it changes."""

    def __init__(self, address: str) -> None:
        self._address = address.removeprefix("http://")
        self._made = ""

    def change(self, method: str, path: str, body: str | None) -> dict[str, tuple[bool, ...]]:
        """For each path: whether its answer changed, its index rose or fell, its waiter woke."""
        before = {watched: self._read(watched) for watched in WATCHED}
        woke: set[str] = set()
        changed_at = math.inf

        def wait(watched: str) -> None:
            joint = "&" if "?" in watched else "?"
            index = before[watched].index
            for _ in attempts("the change"):  # again where the wait ran out before the change
                asked_at = time.monotonic()
                if self._read(f"{watched}{joint}index={index}&wait=500ms").index > index:
                    woke.add(watched)
                if watched in woke or changed_at < asked_at + 0.5:
                    return

        waiters = [threading.Thread(target=wait, args=(watched,)) for watched in WATCHED]
        for waiter in waiters:
            waiter.start()
        time.sleep(0.1)
        answer = self._ask(method, path.replace("{made}", self._made), body)
        changed_at = time.monotonic()
        if answer.startswith(b'{"ID"'):
            self._made = json.loads(answer)["ID"]
        for waiter in waiters:
            waiter.join()
        after = {watched: self._read(watched) for watched in WATCHED}
        return {
            watched: (
                after[watched].body != seen.body,
                after[watched].index > seen.index,
                after[watched].index < seen.index,
                watched in woke,
            )
            for watched, seen in before.items()
        }

    def _read(self, path: str) -> Seen:
        connection = http.client.HTTPConnection(self._address, timeout=SECONDS)
        connection.request("GET", path)
        answer = connection.getresponse()
        body = answer.read()
        connection.close()
        return Seen(body, int(answer.headers["X-Consul-Index"]))

    def _ask(self, method: str, path: str, body: str | None) -> bytes:
        connection = http.client.HTTPConnection(self._address, timeout=SECONDS)
        connection.request(method, path, body)
        answer = connection.getresponse().read()
        connection.close()
        return answer


def test_every_change_wakes_its_blocking_queries(ours: Agent, theirs: Agent) -> None:
    """Ours may leave alone whom Consul wakes for nothing; never whom there is something for."""
    observed: dict[str, list[dict[str, tuple[bool, ...]]]] = {}

    def play(name: str, address: str) -> None:
        watch = Watch(address)
        observed[name] = [watch.change(*one) for one in CHANGES]

    players = [
        threading.Thread(target=play, args=(name, address))
        for name, address in (("ours", ours.url), ("theirs", theirs.url))
    ]
    for player in players:
        player.start()
    for player in players:
        player.join()
    wrong = []
    for change, one, other in zip(CHANGES, observed["ours"], observed["theirs"], strict=True):
        for watched, (changed, rose, fell, woke) in one.items():
            if changed != other[watched][0]:
                wrong.append((change, watched, "changed on one side only"))
            if changed and not (rose and woke):
                wrong.append((change, watched, "changed unnoticed"))
            if fell:
                wrong.append((change, watched, "went back"))
    assert not wrong, wrong
