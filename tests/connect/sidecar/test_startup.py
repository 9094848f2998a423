"""When a proxy process counts as started."""

import pytest

from lictor.connect.proxy.worker.listeners import PUBLIC
from lictor.connect.sidecar.startup import PARTIAL_AFTER, wait_until_started

NEVER = 60


class SteppingClock:
    time = 0.0

    def now(self):
        return self.time

    async def sleep(self, seconds):
        self.time += seconds


def status(*failing, closed=""):
    worker = {"Listening": {PUBLIC, "db"} - set(failing), "Failing": failing}
    is_ready = not (failing or closed)
    return {"Ready": is_ready, "Closed": closed, "CredentialError": "", "Workers": {"0": worker}}


@pytest.mark.parametrize(
    ("statuses", "seconds"),
    [
        ([], 0),
        ([status()], 0),
        ([status("db")], PARTIAL_AFTER),
        ([status(), {"Ready": False}], PARTIAL_AFTER),
        ([status(PUBLIC)], NEVER),
        ([status(closed="no intentions")], NEVER),
        (None, NEVER),
    ],
)
async def test_a_process_has_started_once_it_serves(statuses, seconds):
    clock = SteppingClock()
    await wait_until_started(clock, lambda: statuses if clock.now() < NEVER else [])
    assert round(clock.now()) == seconds
