"""What a server's caches keep, and whether their estimates are true."""

import gc
import tracemalloc

import pytest
from support.catalog import Log, check, node, policy, service, token

from lictor.registry.model.acl import Link, ServiceIdentity
from lictor.registry.model.acl_settings import ACLSettings
from lictor.registry.model.commands.acl import DeleteToken, SetPolicy, SetToken
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.commands.kv import DeleteKey, SetKey
from lictor.registry.model.questions.catalog import ServiceHealth
from lictor.registry.model.questions.kv import ListKeys, ReadKey
from lictor.registry.queries.token_resolver import resolve
from lictor.registry.state.view import View

SETTINGS = ACLSettings(default="deny")


def allocated_by(action):
    gc.collect()  # empties the free lists, from which allocations are not traced
    tracemalloc.start()
    try:
        action()
        gc.collect()
        return tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()


def with_tokens(count, rules):
    log = Log()
    text = "".join(f'service "svc-{number}" {{ policy = "read" }}\n' for number in range(rules))
    common = policy(1, rules=text)
    log.do(SetPolicy(common))
    tokens = [
        token(
            number,
            policies=(Link(id=common.id),),
            service_identities=(ServiceIdentity(service_name=f"job-{rules}-{number}"),),
        )
        for number in range(10, 10 + count)
    ]
    for each in tokens:
        log.do(SetToken(each))
    return log, tokens


def use(log, tokens):
    for each in tokens:
        authorizer = resolve(View(log.state), each.secret_id, SETTINGS).authorizer
        assert authorizer.readable("service").has_all()
        assert authorizer.readable("node").has_all()


@pytest.mark.slow
@pytest.mark.parametrize("rules", [10, 1000])
def test_a_token_takes_its_estimated_size_however_large_its_common_policy(rules):
    log, tokens = with_tokens(51, rules)
    use(log, tokens[:1])
    before = log.state.resolved_tokens.size_bytes
    actual = allocated_by(lambda: use(log, tokens[1:]))
    assert actual < 50 * 20_000
    assert 0.6 < (log.state.resolved_tokens.size_bytes - before) / actual < 1.6


def test_a_resolution_goes_when_its_token_is_deleted():
    log, tokens = with_tokens(3, 10)
    use(log, tokens)
    cache = log.state.resolved_tokens
    for deleted, each in enumerate(tokens, 1):
        log.do(DeleteToken(each.accessor_id))
        assert len(cache.entries) == 3 - deleted
    assert (cache.size_bytes, cache.secrets) == (0, {})


def with_services(services, instances):
    log = Log()
    for number in range(services * instances):
        name, web = f"n{number}", service(f"web{number % services}")
        log.do(RegisterEntity(node=node(name), service=web, checks=(check(name, "c"),)))
        log.do(SetKey(f"web{number % services}/{number}", b"x" * 100))
    return log


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "instances"),
    [(ReadKey, 1), (ServiceHealth, 3), (ServiceHealth, 30), (ListKeys, 30)],
)
def test_answers_take_their_estimated_size(kind, instances):
    log = with_services(20, instances)

    def read(numbers):
        for number in numbers:
            assert log.answers.get(kind(f"web{number}")).body

    read([0])
    before = log.answers.size_bytes
    actual = allocated_by(lambda: read(range(1, 20)))
    assert 0.6 < (log.answers.size_bytes - before) / actual < 1.6


def test_sweeps_drop_the_lists_of_what_is_gone_and_keep_the_others():
    log = with_services(2, 30)
    for question in (ServiceHealth("web0"), ListKeys("web0/"), ServiceHealth("web1")):
        assert log.answers.get(question).rows
    watched = log.answers.get(ReadKey("watched"))
    watched.watchers += 1
    polled = log.answers.get(ReadKey("polled"))
    for number in range(0, 60, 2):
        log.do(DeregisterEntity(f"n{number}"))
        log.do(DeleteKey(f"web0/{number}"))
    for _ in range(4):
        log.answers.expire()
        assert log.answers.get(ReadKey("polled")) is polled
    assert list(log.answers._results._results) == [ServiceHealth("web1")]
    assert watched.live
    assert len(log.answers) == 2
