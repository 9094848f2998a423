import asyncio

from lictor.runtime.tasks import TaskSet, cancel_and_wait, shield


async def test_a_finished_task_leaves_the_set_and_the_others_are_cancelled_in_order():
    tasks, ended = TaskSet(), []

    async def fails_when_cancelled(number):
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0)
            ended.append(number)
            raise OSError

    for number in range(20):
        tasks.add(tasks.start(fails_when_cancelled(number)))  # adding it again changes nothing
    await tasks.start(asyncio.sleep(0))
    assert len(tasks) == 20
    await cancel_and_wait(*tasks, None)
    assert ended == list(range(20))
    assert not tasks


async def test_a_shielded_error_reaches_the_remaining_waiter_and_is_not_logged(caplog):
    work = asyncio.get_running_loop().create_future()
    leaving, staying = shield(work), shield(work)
    leaving.cancel()
    await asyncio.sleep(0)
    work.set_exception(error := OSError())
    assert await asyncio.gather(staying, return_exceptions=True) == [error]
    assert not caplog.records
