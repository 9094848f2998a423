"""The driver of the asynchronous client."""

import asyncio
import gc
from unittest.mock import AsyncMock, Mock

import pytest

from lictor.client.core.registration import KeptRegistration
from lictor.client.errors import Unreachable
from lictor.client.tasks import TaskDriver


async def test_a_failure_that_coincides_with_a_cancellation_is_not_logged():
    def refuse(*_, **__):
        acquiring.cancel()
        raise Unreachable("no socket", sent=False)

    report = Mock()
    asyncio.get_running_loop().set_exception_handler(report)
    driver = TaskDriver(Mock(request=AsyncMock(side_effect=refuse)), 1.0)
    registration = KeptRegistration({"ID": "job", "Name": "job"}, ttl=None)
    acquiring = asyncio.ensure_future(driver.acquire(registration))
    with pytest.raises(asyncio.CancelledError):
        await acquiring
    acquiring = None
    await asyncio.sleep(0)
    gc.collect(1)
    report.assert_not_called()
