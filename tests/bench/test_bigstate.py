"""The arithmetic of the benchmarks of large states."""

from __future__ import annotations

import base64
import itertools
import json

import pytest

from bench.bigstate import Line, filling, key_of, latest
from bench.catchup import Outcome, in_turn


def test_every_key_is_written_once():
    requests = list(filling(150))
    written = []
    for request in requests:
        head, _, body = request.partition(b"\r\n\r\n")
        assert f"Content-Length: {len(body)}".encode() in head
        written += [step["KV"] for step in json.loads(body)]
    assert [step["Key"] for step in written] == [key_of(number) for number in range(150)]
    assert len(base64.b64decode(written[0]["Value"])) == 16
    assert len(requests) == 3


def test_the_latest_tick_is_the_lowest_bucket_that_holds_all():
    before = {0.01: 5.0, 0.05: 1.0, 0.1: 0.0, float("inf"): 0.0}
    assert latest(before, {**before, 0.01: 9.0}) == 0.05
    assert latest(before, before) == 0.01
    assert latest({}, {0.01: 3.0, 0.1: 1.0}) == float("inf")


@pytest.mark.parametrize(("ours", "verdict"), [(10.0, "ok"), (30.0, "short")])
def test_a_rows_verdict_follows_its_limit(ours, verdict):
    cells = Line("restart", "s", {"lictor": ours, "consul": 15.0}, 20.0).cells()
    assert cells[3:] == [f"{15.0 / ours:.2f}x", "<= 20 s", verdict]
    assert Line("restart", "s", {"lictor": ours}).cells()[3:] == ["-", "", "-"]


def test_the_leaders_verdict_uses_its_remaining_write_rate():
    outcome = Outcome(
        rate_whole=900.0,
        rate_without=1000.0,
        rate_booting=990.0,
        rate_meanwhile=790.0,
        lowest_meanwhile=500.0,
        seconds=3.0,
        missed=100_000,
    )
    assert "0.79  target >= 0.8  short" in outcome.as_text()


def test_writes_cycle_through_the_keys_and_each_changes_one():
    requests = in_turn(40)
    made = [requests().split() for _ in itertools.repeat(None, 100)]
    assert len({words[1] for words in made}) == 40
    assert len({words[-1] for words in made}) == 100
