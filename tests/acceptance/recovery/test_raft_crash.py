"""Members are killed under load, again and again; every acknowledged write must be there."""

import subprocess
import sys
from pathlib import Path

import pytest
from support.polling import wait_for
from support.processes import free_port
from support.soak import SOAK

pytestmark = [pytest.mark.acceptance, pytest.mark.slow]

MEMBER = Path(__file__).parents[2] / "support" / "raft_member.py"


class Member:
    def __init__(self, directory, *, first):
        self.directory, self.first, self.port = directory, first, free_port()
        self.process = None
        self.acked: list[str] = []

    def start(self, under=()):
        self.process = subprocess.Popen(
            [
                *under,
                sys.executable,
                MEMBER,
                self.directory,
                str(self.port),
                "first" if self.first else "-",
            ],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self.node_id = self.answer("up")[0]

    def send(self, line):
        self.process.stdin.write(line + "\n")
        self.process.stdin.flush()

    def ask(self, line, word):
        self.send(line)
        return self.answer(word)

    def answer(self, word):
        """The words after ``word``; acknowledgements on the way are kept."""
        for line in self.process.stdout:
            head, *words = line.split() or [""]
            if head == "acked" and line.endswith("\n"):
                self.acked += words
            if head == word:
                return words
        raise AssertionError(f"the member ended before it said {word!r}")

    def kill(self):
        """SIGKILL; one that has ended already is fine, and one that was killed, too."""
        if self.process is None:
            return
        self.process.kill()
        self.process.stdin.close()  # one that strace had started lives on without it, and ends
        rest = self.process.stdout.read().split("\n")[:-1]  # a torn last line is dropped
        self.acked += [line.split()[1] for line in rest if line.startswith("acked")]
        self.process.wait()
        self.process.stdout.close()
        self.process = None


@pytest.fixture
def make_member(tmp_path):
    """Start members; they are killed here, whatever becomes of the test."""
    made = []

    def make(name="raft", *, first=False, under=()):
        made.append(Member(tmp_path / name, first=first))
        made[-1].start(under)
        return made[-1]

    yield make
    for member in made:
        member.kill()


def test_a_single_voter_loses_nothing_acknowledged_to_kill_9(make_member):
    member = make_member(first=True)
    rounds = 6 if SOAK else 3
    for round_ in range(rounds):
        member.send(f"load r{round_}")
        for _ in range(100 + 37 * round_):  # let it work, for a time that differs
            member.answer("acked")
        member.kill()
        member.start()
        present = member.ask("dump", "dump")
        assert len(present) == len(set(present)), "a command was applied twice"
        assert set(member.acked) <= set(present)
    assert len(member.acked) > 100 * rounds


@pytest.mark.needs_strace
def test_an_fsync_that_fails_ends_the_member_and_loses_nothing_acknowledged(make_member):
    """The next fsync would succeed, though what the first should have written is gone."""
    syncs = "fsync,fdatasync"  # which of them is up to how SQLite was built
    inject = ["-e", f"trace={syncs}", "-e", f"inject={syncs}:error=EIO:when=60"]
    strace = ["strace", "-f", "-o", "/dev/null", *inject]
    member = make_member(first=True, under=strace)
    member.send("load eio")
    assert "I/O" in member.answer("failed")
    assert member.process.wait() == 3
    member.kill()
    member.start()
    present = member.ask("dump", "dump")
    assert member.acked
    assert set(member.acked) <= set(present)


def leader_of(members):
    def leaders():
        return [member for member in members if member.ask("leader", "leader") == ["yes"]]

    try:
        return wait_for("a leader", leaders, interval=0.05)[0]
    except TimeoutError as error:
        statuses = [" ".join(member.ask("status", "status")) for member in members]
        raise AssertionError("\n".join(["no leader", *statuses])) from error


def test_three_members_lose_nothing_acknowledged_when_leaders_are_killed(make_member):
    members = [make_member("1", first=True)]
    for name in ("2", "3"):
        members.append(make_member(name))
        members[0].ask(f"add {members[-1].node_id} 127.0.0.1:{members[-1].port}", "added")
    rounds = 4 if SOAK else 2
    for round_ in range(rounds):
        leader = leader_of(members)
        leader.send(f"load r{round_}")
        for _ in range(300):
            leader.answer("acked")
        leader.kill()
        others = [member for member in members if member is not leader]
        leader_of(others)
        leader.start()
    acknowledged = {value for member in members for value in member.acked}
    dumps = [member.ask("dump", "dump") for member in members]
    assert dumps[0] == dumps[1] == dumps[2]
    assert len(dumps[0]) == len(set(dumps[0]))
    assert acknowledged <= set(dumps[0])
    assert len(acknowledged) >= 300 * rounds
