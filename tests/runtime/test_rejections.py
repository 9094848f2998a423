"""Any number of rejected peers fills neither the log nor the memory."""

from prometheus_client import CollectorRegistry
from structlog.testing import capture_logs
from support.manual_clock import ManualClock

from lictor.runtime.rejections import LINES, PAUSE, SOURCES, Reason, Rejections


def refusals():
    clock, registry = ManualClock(), CollectorRegistry()
    return Rejections(clock, registry), clock, registry


def counted(registry, reason):
    return registry.get_sample_value("lictor_raft_refused_streams_total", {"reason": reason.value})


def test_a_repeated_rejection_is_logged_once_and_always_counted():
    seen, clock, registry = refusals()
    with capture_logs() as lines:
        for _ in range(50):
            seen.note("10.0.0.9", Reason.VERSION, "it speaks version 7")
            clock.time += 60.0
    assert len(lines) == 1
    assert counted(registry, Reason.VERSION) == 50


def test_a_different_rejection_is_logged_after_a_pause():
    seen, clock, _ = refusals()
    with capture_logs() as lines:
        seen.note("10.0.0.9", Reason.VERSION, "it speaks version 7")
        seen.note("10.0.0.9", Reason.VERSION, "it speaks version 8")
        clock.time += PAUSE
        seen.note("10.0.0.9", Reason.VERSION, "it speaks version 8")
    assert [line["detail"] for line in lines] == ["it speaks version 7", "it speaks version 8"]
    assert lines[1]["unsaid"] == 1


def test_a_rejection_is_logged_again_after_a_successful_handshake():
    seen, _, _ = refusals()
    with capture_logs() as lines:
        seen.note("10.0.0.9", Reason.KEY, "no")
        seen.forget("10.0.0.9")
        seen.note("10.0.0.9", Reason.KEY, "no")
    assert len(lines) == 2


def test_many_sources_fill_neither_log_nor_memory():
    seen, clock, registry = refusals()
    with capture_logs() as lines:
        for number in range(20_000):
            seen.note(f"{number}", Reason.MALFORMED, "noise")
            clock.time += PAUSE / 100
    assert len(lines) <= LINES * 200
    assert len(seen._logged) <= SOURCES
    assert counted(registry, Reason.MALFORMED) == 20_000
