"""Which writes the leader refuses at the quota on the state."""

import asyncio
from dataclasses import replace as with_fields

import pytest
from msgspec.structs import replace
from support.catalog import (
    NEW,
    Log,
    auth_method,
    check,
    node,
    policy,
    service,
    session,
    source_intention,
    token,
    uid,
)

from lictor.connect.discovery.config_entries import ServiceDefaults
from lictor.error_codes import ErrorCode
from lictor.registry.errors import Refused
from lictor.registry.model.acl import Link
from lictor.registry.model.commands import log_entry
from lictor.registry.model.commands.acl import DeleteToken, SetAuthMethod, SetPolicy, SetToken
from lictor.registry.model.commands.base import Origin
from lictor.registry.model.commands.catalog import RegisterEntity
from lictor.registry.model.commands.cluster import SetFormat
from lictor.registry.model.commands.federation import CopyPolicies
from lictor.registry.model.commands.history import RollBackKeys
from lictor.registry.model.commands.kv import (
    CompareAndSetKey,
    DeleteKey,
    DeleteTree,
    LockKey,
    SetKey,
    UnlockKey,
)
from lictor.registry.model.commands.mesh import (
    DeleteIntention,
    SetConfigEntry,
    SetIntention,
    SetManualVirtualIPs,
    SetServiceIntentions,
)
from lictor.registry.model.commands.sessions import CreateSession, DestroySession
from lictor.registry.model.commands.txn import (
    ApplyOperations,
    CheckOperation,
    KeyOperation,
    NodeOperation,
    ServiceOperation,
)
from lictor.registry.model.records import Expose, MeshGateway, ServiceIntentions
from lictor.registry.server.leader.tombstones import overgrown_tables
from lictor.registry.server.replica import Replica
from lictor.registry.state.quota.growth import FREE_OUTPUT
from lictor.registry.state.quota.owners import category_sizes
from lictor.registry.state.quota.settings import QuotaSettings
from lictor.runtime.interfaces import run_inline
from lictor.runtime.system import system_runtime

QUOTA = 1 << 20
MIB = 1 << 20
HOST = node("host")
HOLDER = uid(999_999)


class Leader:
    """A replica with a Raft member that commits when it is told to."""

    is_leader = True

    def __init__(self):
        self.log = Log().with_history()
        self.log.commit(
            RegisterEntity(HOST, checks=(check("host", "serfHealth"),)),
            CreateSession(session(HOLDER, "host")),
        )
        runtime = system_runtime(batched_udp=False)
        runtime = with_fields(runtime, offload=run_inline, memory_limit=lambda: 0)
        self.replica = Replica(
            node=self, machine=self.log.machine, runtime=runtime, address="", older_servers=dict
        )
        self.quota = self.replica.quota
        self.quota.configure(QuotaSettings(QUOTA))
        self.uncommitted = []
        self.refusal = None

    @property
    def size(self):
        return sum(category_sizes(self.log.state).values())

    def propose(self, data):
        applied = asyncio.get_running_loop().create_future()
        self.uncommitted.append((log_entry.decode(data).command, applied))
        return applied

    def admits(self, command, accessor=""):
        try:
            self.replica._propose(command, Origin(accessor))
        except Refused as refusal:
            if refusal.code is not ErrorCode.QUOTA_EXCEEDED:
                raise
            self.refusal = str(refusal)
            return False
        return True

    def commit(self):
        for command, applied in self.uncommitted:
            applied.set_result(self.log.commit(command))
        self.uncommitted.clear()

    def writes(self, command, accessor=""):
        is_admitted = self.admits(command, accessor)
        self.commit()
        return is_admitted

    async def flood(self, write, accessor=lambda _: "flooder"):
        for number in range(5000):
            if not self.writes(write(number), accessor(number)):
                return
            await asyncio.sleep(0)  # for a scan
        pytest.fail("no write was refused")

    def serves_another_team(self):
        writes = (
            RegisterEntity(node("other"), service("billing"), (check("other", "serfHealth"),)),
            CreateSession(session(uid(888_888), "other")),
            LockKey("billing/leader", b"me", uid(888_888)),
        )
        return all(self.writes(each, "billing") for each in writes)


def key(pattern, size=2000):
    return lambda number: SetKey(pattern.format(number), bytes(size))


def result(check_id, **fields):
    return RegisterEntity(HOST, checks=(check("host", check_id, **fields),))


def intentions(name, *sources):
    return SetServiceIntentions(ServiceIntentions(name=name, sources=sources, **NEW))


TEXT = "x" * 4000
FLOODS = {
    "large values": key("team/{}", 40_000),
    "tiny keys": key("team/{}", 1),
    "new prefixes": key("{}/a"),
    "one growing value": lambda n: SetKey("team/a", bytes(n * 30_000)),
    "check-and-set": lambda n: CompareAndSetKey(f"team/{n}", bytes(9000), 0),
    "small locks": lambda n: LockKey(f"team/{n}", bytes(2000), HOLDER),
    "large locks": lambda n: LockKey(f"team/{n}", bytes(40_000), HOLDER),
    "transactions": lambda n: ApplyOperations(
        tuple(KeyOperation("set", f"team/{n}/{each}", bytes(900)) for each in range(30))
    ),
    "nodes in transactions": lambda n: ApplyOperations(
        (NodeOperation("set", node(f"n{n}", meta={"a": TEXT})),)
    ),
    "instances": lambda n: RegisterEntity(HOST, service("web", id=f"w{n}", tags=(TEXT,))),
    "services": lambda n: RegisterEntity(HOST, service(f"web-{n}", tags=(TEXT,))),
    "checks": lambda n: result(f"c{n}", output=TEXT),
    "sessions": lambda n: CreateSession(session(uid(n), "host")),
    "config entries": lambda n: SetConfigEntry(
        ServiceDefaults(
            name=f"s{n}",
            protocol="tcp",
            mesh_gateway=MeshGateway(),
            expose=Expose(),
            meta={"a": TEXT},
            **NEW,
        )
    ),
    "renames": lambda n: RegisterEntity(HOST, service(f"{n:01000}", id="web")),
    "invented statuses": lambda n: result("disk", status=f"{n:0200}"),
    "deleted instances": lambda n: ApplyOperations(
        tuple(
            ServiceOperation(verb, "host", service("web", id=f"{n:01000}"))
            for verb in ("set", "delete")
        )
    ),
    "intentions": lambda n: SetIntention(f"db{n}", source_intention("web", description=TEXT)),
    "policies": lambda n: SetPolicy(policy(n, description=TEXT)),
}


@pytest.mark.parametrize("write", [SetIntention, intentions])
async def test_denying_intentions_are_bounded_too_and_another_team_can_still_deny(write):
    leader, denied = Leader(), source_intention("web", action="deny", description=TEXT)
    await leader.flood(lambda n: write(f"db{n}", denied))
    assert leader.size < 1.03 * QUOTA
    assert leader.writes(write("billing", denied), "billing")
    accepted = sum(leader.writes(write(f"api{n}", denied), f"token-{n}") for n in range(100))
    assert 0 < accepted < 20


async def test_manual_addresses_are_bounded_and_can_be_removed_from_a_full_state():
    def assign(number, count=64):
        addresses = tuple(f"fd00::{number}:{each}" for each in range(count))
        return SetManualVirtualIPs(f"s{number}", addresses, assigns=True)

    def assign_to_new(number):
        proxy = replace(service("p").proxy, destination_service_name=f"s{number}")
        leader.log.commit(RegisterEntity(HOST, service("p", kind="connect-proxy", proxy=proxy)))
        return assign(number)

    leader = Leader()
    leader.log.commit(SetFormat(13, hold=False))
    await leader.flood(assign_to_new)
    assert leader.size < 1.03 * QUOTA
    assert leader.serves_another_team()
    assert all(leader.admits(assign(number, 0), "flooder") for number in range(100))


async def test_denying_intentions_that_come_and_go_leave_room_for_the_next():
    leader, denied = Leader(), source_intention("web", action="deny", description=TEXT)
    leader.log.commit(SetKey("team/a", bytes(QUOTA)))
    for _ in range(30):
        assert leader.writes(SetIntention("db", denied), "billing")
        assert leader.writes(DeleteIntention("db", "web"), "billing")


async def test_the_first_intention_of_a_destination_counts_with_its_entry():
    leader = Leader()
    leader.log.commit(SetKey("team/a", bytes(QUOTA)))
    before = leader.size
    await leader.flood(lambda n: SetIntention(f"{n:01000}", source_intention("web")))
    assert leader.size - before <= QUOTA / 64


@pytest.mark.parametrize(("tags", "all_pass"), [(("x" * 1000,), True), ((TEXT, TEXT), False)])
async def test_tags_that_checks_inherit_are_bounded_and_leave_room_for_others(tags, all_pass):
    leader = Leader()
    checks = tuple(check("host", f"c{n}", service_id="web") for n in range(100))
    leader.log.commit(SetKey("team/a", bytes(QUOTA)))
    leader.log.commit(RegisterEntity(HOST, service("web"), checks))
    before = leader.size
    assert leader.writes(RegisterEntity(HOST, service("web", tags=tags)), "web")
    results = [leader.writes(RegisterEntity(HOST, checks=(each,)), "web") for each in checks]
    assert all(results) is all_pass
    assert leader.size - before < QUOTA / 8
    assert leader.serves_another_team()


@pytest.mark.slow
@pytest.mark.parametrize("kind", FLOODS)
async def test_a_flood_ends_at_the_quota_and_another_team_goes_on(kind):
    leader = Leader()
    await leader.flood(FLOODS[kind])
    assert 0.95 * QUOTA < leader.size < 1.03 * QUOTA
    assert leader.serves_another_team()


async def test_logins_are_refused_by_their_auth_method_although_each_has_a_new_token():
    def login(number, method="ci"):
        return SetToken(token(number, secret_id=uid(10_000 + number), auth_method=method))

    leader = Leader()
    leader.log.commit(*(SetAuthMethod(auth_method(name)) for name in ("ci", "people")))
    await leader.flood(login, uid)
    assert '"ci"' in leader.refusal
    assert leader.writes(login(9000, "people"))


async def test_the_largest_prefix_is_refused_for_any_token_and_its_neighbour_is_not():
    leader = Leader()
    assert leader.writes(SetKey("teams/b/big", bytes(QUOTA // 5)))
    await leader.flood(key("teams/a/{}/data"))
    assert not leader.writes(SetKey("teams/a/new", bytes(3000)), "another")
    assert '"teams/a/"' in leader.refusal
    assert leader.writes(SetKey("teams/b/new", bytes(3000)))
    assert leader.writes(LockKey("teams/a/leader", b"me", HOLDER))
    assert not leader.writes(SetKey("teams/b/huge", bytes(100_000)))
    assert "teams/a" not in leader.refusal


async def test_keys_without_a_common_prefix_do_not_stop_an_existing_prefix():
    leader = Leader()
    assert leader.writes(SetKey("billing/a", b"1"))
    await leader.flood(key("key-{}"), str)
    assert leader.size <= QUOTA
    assert leader.writes(SetKey("billing/b", bytes(3000)))


async def test_a_writer_that_changes_its_prefix_and_then_its_token_leaves_room_for_locks():
    leader = Leader()
    await leader.flood(key("team/{}"))
    await leader.flood(key("second-{}/a", 1))
    assert leader.writes(SetKey("billing/a", b"1"), "billing")
    await leader.flood(key("third-{}/a", 1), str)
    assert leader.size < 1.06 * QUOTA
    assert leader.serves_another_team()


@pytest.mark.parametrize("size", [1, 40_000])
async def test_writes_in_flight_count(size):
    leader = Leader()
    assert not all(leader.admits(key("team/{}", size)(number)) for number in range(5000))
    leader.commit()
    assert 0.95 * QUOTA < leader.size < 1.1 * QUOTA


async def test_writes_that_were_not_committed_count_no_longer():
    leader, write = Leader(), SetKey("team/a", bytes(QUOTA * 2 // 3))
    assert leader.admits(write)
    assert not leader.admits(write)
    leader.uncommitted.pop()[1].set_result(False)
    assert leader.admits(write)


async def test_a_state_far_above_its_quota_has_a_reserve_for_records_that_come_and_go():
    leader = Leader()
    leader.log.commit(*map(key("team/{}", QUOTA), range(3)))
    assert not leader.writes(SetKey("team/new", b"1"))
    for number in range(200):
        assert leader.writes(CreateSession(session(uid(number), "host")), "billing")
        assert leader.writes(DestroySession(uid(number)), "billing")
    assert leader.serves_another_team()
    assert leader.writes(DeleteTree("team/"))
    assert leader.writes(SetKey("team/new", bytes(QUOTA // 2)))


async def test_without_any_room_overwrites_deletions_and_revocations_go_on():
    leader, web = Leader(), source_intention("web")
    registration = RegisterEntity(HOST, service("web"), (check("host", "c", service_id="web"),))
    leader.log.commit(SetKey("a", b"12"), SetToken(token()), SetPolicy(policy()))
    leader.log.commit(intentions("db", web), registration)
    leader.quota.configure(QuotaSettings(1))
    denial = 'key_prefix "" { policy = "deny" }'
    for write in (
        SetKey("a", b"34"),
        LockKey("a", b"5", HOLDER),
        UnlockKey("a", b"", HOLDER),
        ApplyOperations((KeyOperation("delete", "a"),)),
        registration,
        intentions("db", web, source_intention("job", action="deny")),
        SetIntention("cache", replace(web, action="deny")),
        SetPolicy(policy(2, rules=denial)),
        SetPolicy(policy(rules=denial), exists=True),
        SetToken(token(policies=(Link(id=uid(2)),)), exists=True),
        DeleteToken(token().accessor_id),
        CopyPolicies(written=(policy(3),)),
    ):
        assert leader.writes(write), write
    assert not leader.writes(SetIntention("db", source_intention("more")))
    assert not leader.writes(intentions("queue", web))


@pytest.mark.parametrize("in_transaction", [False, True])
async def test_without_any_room_a_check_changes_its_status_with_less_output(in_transaction):
    leader = Leader()
    leader.log.commit(result("disk"))
    leader.quota.configure(QuotaSettings(1))
    write = result("disk", status="critical", output=TEXT)
    if in_transaction:
        write = ApplyOperations((CheckOperation("set", write.checks[0]),))
    assert leader.writes(write)
    stored = leader.log.state.checks.rows["host", "disk"]
    assert (stored.status, stored.output) == ("critical", TEXT[:FREE_OUTPUT])


async def test_a_rollback_is_refused_only_if_it_grows_the_state():
    leader = Leader()
    leader.log.commit(SetKey("old/a", bytes(100_000)), DeleteKey("old/a"))
    before = leader.log.index - 1
    await leader.flood(key("team/{}", 40_000))
    assert not leader.writes(RollBackKeys("old/", True, before, leader.log.index))
    assert leader.writes(RollBackKeys("team/", True, before, leader.log.index))
    assert leader.size < QUOTA // 10


def test_a_few_long_deleted_keys_are_reaped():
    log = Log()
    log.commit(*map(key("{:0200000}"), range(6)), DeleteTree(""))
    assert overgrown_tables(log.state, {}) == ("kv",)


@pytest.mark.parametrize(
    ("setting", "servers", "expected"),
    [(0, [4000, 0, 668], 100), (0, [256], 16), (0, [0], 0), (7, [668], 7), (-1, [668], 0)],
)
def test_the_quota_is_the_setting_or_follows_the_smallest_server(setting, servers, expected):
    quota = Leader().quota
    quota.configure(QuotaSettings(setting * MIB, history_bytes=48 * MIB))
    quota.set_server_memory([each * MIB for each in servers])
    assert quota.max_bytes == expected * MIB
