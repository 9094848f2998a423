"""A log message is a condition while it recurs, within bounds and without secrets."""

import pytest
from support.markdown import ROOT

from lictor.registry.doctor.agents import CHECKED_ELSEWHERE
from lictor.runtime.conditions import MAX_DETAIL, MAX_MESSAGES, PROVOKED, Conditions

HOUR = 3600


class Log:
    def __init__(self):
        self.now = 0.0
        self.conditions = Conditions(lambda: self.now)

    def write(self, times, message="disk is slow", *, is_error=False, **fields):
        for self.now in times:
            self.conditions.note(message, fields, is_error=is_error)
        return self

    def at(self, now):
        self.now = now
        return [each.message for each in self.conditions.active()]


@pytest.mark.parametrize(
    ("times", "is_error", "lasts", "ended"),
    [
        (range(0, 11, 5), True, 35, 45),
        (range(40), False, 70, 80),
        ((0, 60, 180), False, 300, 500),
        ((0, HOUR, 2 * HOUR), True, 3 * HOUR, 3.2 * HOUR),
    ],
)
def test_a_message_that_recurs_is_a_condition_until_it_stops(times, is_error, lasts, ended):
    log = Log().write(times, is_error=is_error)
    assert (log.at(lasts), log.at(ended)) == (["disk is slow"], [])


@pytest.mark.parametrize(
    "times",
    [
        [0],
        [at / 100 for at in range(1000)],
        [0, HOUR, 5 * HOUR],
        [*range(100), 400],
        [0, 1, 2, 300],
    ],
)
def test_a_burst_or_a_rare_line_is_none(times):
    assert Log().write(times).at(times[-1]) == []


def test_what_a_caller_provokes_is_none():
    log = Log().write(range(100), "request failed", is_error=True)
    assert log.write(range(100, 200), "stream refused", source="10.0.0.9").at(200) == []


def test_details_have_no_secrets():
    text = (
        "https://me:hunter2@vault/v1?token=hunter2 refused hvs.hunter2 for "
        "12345678-aaaa-bbbb-cccc-123456789abc -----BEGIN KEY-----\nhunter2" + "x" * 9999
    )
    log = Log().write(range(60), error=text, output="hunter2", exception="hunter2")
    (found,) = log.conditions.active()
    assert "refused" in found.detail
    assert not any(secret in found.detail for secret in ("hunter2", "aaaa"))


def test_memory_is_bounded_and_a_recurring_message_survives():
    log = Log()
    for number in range(8 * MAX_MESSAGES):
        log.write([number], f"unique {number}").write([number], error="y" * 9999)
    (found,) = log.conditions.active()
    assert len(found.detail) == MAX_DETAIL
    assert len(log.conditions._streaks) == MAX_MESSAGES


def test_every_listed_message_is_one_that_is_logged():
    packages = ("src/lictor/daemon", "connect/xds", "dns", "registry")
    files = (path for each in packages for path in (ROOT / each).rglob("*.py"))
    source = "".join(path.read_text() for path in files if path.parent.name != "doctor")
    listed = (each.removesuffix(" blocked by ACLs") for each in (*PROVOKED, *CHECKED_ELSEWHERE))
    assert [each for each in listed if f'"{each}' not in source] == []
