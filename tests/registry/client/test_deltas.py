"""Lists reach a client agent as deltas, which all its tokens share."""

import asyncio
import random

import pytest
from support import churn
from support.catalog import check, node, policy, service, token, uid
from support.soak import sample

from lictor.registry.errors import NotBootstrapped, NoToken, RegistryError
from lictor.registry.limits import workers
from lictor.registry.model.acl import Link, ServiceIdentity
from lictor.registry.model.commands.acl import DeleteToken, SetPolicy, SetToken
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.questions.catalog import ServiceHealth
from lictor.registry.model.questions.kv import ListKeys, NameKeys, ReadKey
from lictor.registry.model.questions.wrappers import WithToken
from lictor.registry.queries import rows
from lictor.registry.rpc import deltas, watch_table
from lictor.registry.rpc.callee import Callee

from .scenario import play, with_client

WEB = ServiceHealth("web")


@pytest.fixture
def sent(monkeypatch):
    """The size of each frame that a server has sent."""
    sizes, send = [], Callee._send
    monkeypatch.setattr(
        Callee, "_send", lambda self, frame: (sizes.append(len(frame)), send(self, frame))
    )
    return sizes


def register(cluster, number, status="passing"):
    name = f"n{number:04}"
    checks = (check(name, "c", service_id="web", status=status),)
    cluster.apply(RegisterEntity(node(name), service("web"), checks))


def fleet(cluster, size=400, tokens=5):
    """The health of ``web`` as each of some tokens asks for it."""
    cluster.enable_acls(churn.SETTINGS)
    for number in range(size):
        register(cluster, number)
    for number in range(tokens):
        identity = ServiceIdentity(service_name=f"s{number}")
        cluster.apply(SetToken(token(number + 10, service_identities=(identity,))))
    return [WithToken(WEB, uid(110 + number)) for number in range(tokens)]


async def watchers(client, questions):
    """A blocking query for each question, once all of them wait."""
    answers = await asyncio.gather(*(client.read(each, index=1) for each in questions))
    waiting = asyncio.gather(*(client.read(each.question, index=each.index) for each in answers))
    await asyncio.sleep(0.1)
    return waiting


def attached(cluster):
    return next(server for server in cluster.servers.values() if server.watches.count)


@with_client()
async def test_tokens_share_one_transfer_and_a_change_sends_one_row(cluster, client, *, sent):
    waiting = await watchers(client, fleet(cluster))
    whole = len(attached(cluster).answers.get(WEB).packed)
    assert whole < sum(sent) < 1.5 * whole
    assert max(sent) < 2 * deltas.PART_BYTES
    sent.clear()
    register(cluster, 7, "critical")
    answers = await waiting
    assert sum(sent) < whole / 100
    assert len({id(answer.body) for answer in answers}) == 1
    assert answers[0].body == attached(cluster).answers.get(WEB).body


@pytest.mark.parametrize("missed", [0, 3])
@with_client("s1", "s2")
async def test_another_server_resumes_with_what_has_changed(cluster, client, *, sent, missed):
    waiting = await watchers(client, fleet(cluster))
    first = attached(cluster)
    first.lags = True
    for number in range(missed):
        register(cluster, 100 * number, "critical")
    if missed:
        cluster.apply(DeregisterEntity("n0005"))
    sent.clear()
    first.callees[0].abort()
    await asyncio.sleep(0.5)
    expected = attached(cluster).answers.get(WEB)
    assert attached(cluster) is not first
    assert sum(sent) < len(expected.packed) / 10
    assert waiting.done() == bool(missed)
    if not missed:
        register(cluster, 7, "critical")
    assert {answer.body for answer in await waiting} == {attached(cluster).answers.get(WEB).body}


@with_client()
async def test_a_slow_client_gets_one_delta_for_many_changes(cluster, client, *, sent):
    waiting = await watchers(client, fleet(cluster, tokens=1))
    [callee] = attached(cluster).callees
    callee.pause_writing()
    for number in range(99):
        register(cluster, number % 2, ("critical", "warning", "passing")[number % 3])
        await asyncio.sleep(0.001)
    sent.clear()
    callee.resume_writing()
    [answer] = await waiting
    assert answer.body == attached(cluster).answers.get(WEB).body
    assert sum(sent) < 2000


@with_client("s1", "s2")
async def test_a_server_that_is_behind_with_its_watches_is_kept_but_confirms_nothing(
    cluster, client
):
    waiting = await watchers(client, fleet(cluster, 30, tokens=1))
    server = attached(cluster)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(watch_table.WatchTable, "has_time", False)
        patch.setattr(watch_table.WatchTable, "enqueue", lambda *_: None)
        register(cluster, 7, "critical")
        await asyncio.sleep(10)
        assert attached(cluster) is server
        assert client.last_contact >= 10
        assert not client.may_be_stale()
    [answer] = await waiting
    assert answer.body == server.answers.get(WEB).body


@with_client()
async def test_a_fence_covers_a_change_behind_an_update_that_is_under_way(cluster, client):
    for number in range(40):
        cluster.put(f"a/{number:02}", b"0")
    cluster.put("x", b"0")
    waiting = await watchers(client, [ListKeys("a/"), ReadKey("x")])
    [callee] = attached(cluster).callees
    watches, send = callee._subscriber, callee._subscriber._send

    def send_and_fill(watch, answer, packed, as_of):
        send(watch, answer, packed, as_of)
        if len(packed) > 65_536:
            watches.pause()

    watches._send = send_and_fill
    for number in range(3):
        cluster.put(f"a/{number:02}", b"1" * 100_000)
    await asyncio.sleep(0.01)
    cluster.put("a/39", b"new")
    cluster.put("x", b"1")
    reading = asyncio.ensure_future(client.read(ListKeys("a/")))
    for _ in range(3):
        await asyncio.sleep(0.05)
        watches.resume()
    assert (await reading).value[-1].value == b"new"
    waiting.cancel()


@with_client()
async def test_lists_of_two_questions_stay_apart_with_the_same_digest(
    cluster, client, *, monkeypatch
):
    monkeypatch.setattr(rows.Row, "digest", 1)
    for number in range(20):
        cluster.put(f"a/{number}", b"")
        cluster.put(f"b/{number}", b"")
    for prefix in ("a/", "b/"):
        assert (await client.read(NameKeys(prefix), index=1)).value[0] == f"{prefix}0"


@with_client()
async def test_a_changed_policy_or_a_deleted_token_takes_effect_at_once(cluster, client):
    narrowed, revoked, other = fleet(cluster, 30, tokens=3)
    waiting = await watchers(client, [other])
    ended = await watchers(client, [revoked])
    assert len((await client.read(narrowed, index=1)).value) == 30
    rules = 'node "n0001" { policy = "read" } service "web" { policy = "read" }'
    cluster.apply(SetPolicy(policy(1, rules=rules)))
    cluster.apply(SetToken(token(10, policies=(Link(id=uid(1)),)), exists=True))
    cluster.apply(DeleteToken(uid(11)))
    answer = await client.read(narrowed)
    assert ([row.node.name for row in answer.value], answer.filtered) == (["n0001"], True)
    with pytest.raises(NoToken):
        await ended
    assert len((await client.read(other)).value) == 30
    waiting.cancel()


@with_client()
async def test_a_reference_to_rows_that_were_just_dropped_gets_them_again(cluster, client):
    first, second = fleet(cluster, 30, tokens=2)
    await client.read(first, index=1)
    reading = asyncio.ensure_future(client.read(second, index=1))
    await asyncio.sleep(0)
    client.copies._drop([client.copies._copies[first]], RegistryError())
    attached(cluster).callees[0]._subscriber._forget = lambda _: None  # the Unwatch comes late
    await asyncio.sleep(0.1)
    assert len((await reading).value) == 30


@with_client()
async def test_a_new_token_can_block_on_a_server_that_has_not_yet_applied_it(cluster, client):
    cluster.servers["s1"].lags = True
    [question] = fleet(cluster, 3, tokens=1)
    assert len((await client.read(question, index=1)).value) == 3


@pytest.mark.slow
@with_client()
async def test_more_watches_than_calls_may_be_in_flight_are_idle(cluster, client):
    cluster.put("a", b"")
    questions = [ServiceHealth(f"s{number}") for number in range(4500)]
    waiting = [asyncio.ensure_future(client.read(each, index=1)) for each in questions]
    await asyncio.sleep(2)
    server = attached(cluster)
    before = (server.answers.evaluations, client.uplink.fences)
    await asyncio.sleep(100)
    assert (server.answers.evaluations, client.uplink.fences) == before
    assert (cluster.watches, server.calls) == (4500, [])
    cluster.apply(RegisterEntity(node("n"), service("s4400")))
    assert len((await waiting.pop(4400)).value) == 1
    assert not any(each.done() for each in waiting)
    for each in waiting:
        each.cancel()


@with_client()
async def test_an_agent_keeps_some_watches_when_others_have_filled_the_server(
    cluster, client, *, monkeypatch
):
    monkeypatch.setattr(watch_table, "MAX_BYTES", 10 * watch_table.WATCH_COST)
    monkeypatch.setattr(watch_table, "ASSURED_BYTES", 3.5 * watch_table.WATCH_COST)
    cluster.put("a", b"")
    cluster.put("a", b"1")
    other = await cluster.connect("other")
    for agent, watches in ((client, 10), (other, 13)):
        for number in range(20):
            await agent.read(ReadKey(str(number)), index=1)
        assert cluster.watches == watches
    await other.close()


async def disturb(cluster, client, snapshot, rng):
    event, server = rng.randrange(8), rng.choice(list(cluster.servers.values()))
    if event == 0:
        await client.uplink.rebalance()
    elif event == 1:
        for callee in server.callees:
            callee.abort()
    elif event == 2:
        server.lags = not server.lags
    elif event == 3 and rng.random() < 0.3:
        for command in churn.restore_commands(snapshot):
            cluster.apply(command)
    await asyncio.sleep(rng.choice((0, 0.001, 0.05)))


@pytest.mark.parametrize("seed", sample(range(300), 50))
@pytest.mark.slow
def test_after_any_commands_and_switches_every_copy_equals_a_fresh_evaluation(seed, monkeypatch):
    rng = random.Random(seed)
    monkeypatch.setattr(rows, "PAGE_ROWS", rng.choice((2, 64)))
    monkeypatch.setattr(deltas, "PART_BYTES", rng.choice((500, 100_000)))
    monkeypatch.setattr(watch_table, "STEPS", rng.choice((4, 256)))
    monkeypatch.setattr(workers, "LOOP_BUDGET", rng.choice((100, 8192)))

    async def story(cluster, client):
        cluster.enable_acls(churn.SETTINGS)
        for command in churn.first_commands(rng):
            cluster.apply(command)
        truth = cluster.follower()
        snapshot = churn.saved(truth.machine.state)
        questions, from_rows = [churn.a_question(rng) for _ in range(25)], 0
        for _ in range(30):
            for _ in range(rng.choice((1, 1, 6))):
                cluster.apply(churn.a_command(rng))
                await disturb(cluster, client, snapshot, rng)
            truth.follow()
            asked = rng.sample(questions, 15)
            reads = (client.read(each, index=1, wait=0.01) for each in asked)
            for question, answer in zip(
                asked, await asyncio.gather(*reads, return_exceptions=True), strict=True
            ):
                expected = churn.fresh(truth.machine.state, question)
                if isinstance(expected, type):
                    assert type(answer) is (NoToken if expected is NotBootstrapped else expected)
                    continue
                assert not isinstance(answer, Exception), answer
                assert (answer.body, answer.filtered) == (expected.body, expected.filtered)
                assert answer.value == expected.value
                assert answer.index <= expected.index
                from_rows += answer.rows is not None
        assert from_rows > 50
        await client.close()
        await asyncio.sleep(1)
        assert (cluster.watches, client.copies.size_bytes) == (0, 0)

    play(story, "s1", "s2", "s3", seed=seed)
