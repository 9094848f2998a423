"""Which absences count toward the removal of a host."""

import pytest
from msgspec.structs import replace
from support.host_records import host

from lictor.registry.hosts.absence import AbsenceCounter

HOST = host("web", remove_after=600)


class Leader:
    def __init__(self, saved=0):
        self.counter, self.saved, self.now = AbsenceCounter(), saved, 1e6

    def removes_within(self, minutes, *, alive=("other",), left=(), watched=HOST):
        for _ in range(minutes):
            self.now += 60
            found = self.counter.count(
                [(watched, self.saved)], alive=alive, left=left, now=self.now
            )
            self.saved = found.to_save.get("web", self.saved)
            if found.to_remove:
                return True
        return False


@pytest.mark.parametrize("members", [{}, {"alive": (), "left": ["web"]}])
def test_a_host_is_removed_after_its_time_and_not_before(members):
    leader = Leader()
    assert not leader.removes_within(10, **members)
    assert leader.removes_within(1, **members)


def test_a_return_starts_the_count_again():
    leader = Leader()
    for alive in (["other"], ["web"], ["other"]):
        assert not leader.removes_within(10, alive=alive)


def test_time_does_not_count_while_the_servers_are_cut_off_or_paused():
    leader = Leader()
    assert not leader.removes_within(1000, alive=())
    leader.now += 86_400
    assert not leader.removes_within(5)


def test_the_next_leader_continues_the_count():
    first = Leader()
    assert not first.removes_within(8)
    assert Leader(first.saved).removes_within(8)


def test_a_new_host_does_not_inherit_the_count_of_its_name():
    leader = Leader()
    assert leader.removes_within(11)
    leader.saved = 0
    assert not leader.removes_within(10, watched=replace(HOST, create_index=7))
