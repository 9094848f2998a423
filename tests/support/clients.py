"""Both Python clients behind one blocking interface, so that one test runs against each."""

import asyncio
import inspect
import threading
from contextlib import contextmanager

from lictor.client import AsyncClient, Client
from lictor.client.core.api import API

KINDS = ["sync", "async"]


class Blocking:
    """An object of ``AsyncClient``, used as its counterpart of ``Client``."""

    def __init__(self, target, loop):
        self._target, self._loop = target, loop

    def _wait(self, function, *given, **named):
        async def call():
            result = function(*given, **named)
            return await result if inspect.isawaitable(result) else result

        return self._wrapped(asyncio.run_coroutine_threadsafe(call(), self._loop).result(60))

    def _wrapped(self, value):
        is_async = hasattr(value, "__aenter__") or isinstance(value, API | asyncio.Event)
        return Blocking(value, self._loop) if is_async or hasattr(value, "lost") else value

    def __getattr__(self, name):
        value = getattr(self._target, name)
        if inspect.ismethod(value):
            return lambda *given, **named: self._wait(value, *given, **named)
        return self._wrapped(value)

    def wait(self, timeout):
        try:
            return self._wait(lambda: asyncio.wait_for(self._target.wait(), timeout))
        except TimeoutError:
            return False

    def __enter__(self):
        return self._wait(self._target.__aenter__)

    def __exit__(self, *error):
        return self._wait(self._target.__aexit__, *error)

    def __iter__(self):
        return self

    def __next__(self):
        try:
            return self._wait(self._target.__anext__)
        except StopAsyncIteration:
            raise StopIteration from None


@contextmanager
def client_of(kind, *address, **options):
    """A client of that kind, which is closed afterwards."""
    if kind == "sync":
        with Client(*address, **options) as client:
            yield client
        return
    client, loop = AsyncClient(*address, **options), asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        with Blocking(client, loop) as blocking:
            yield blocking
        assert not asyncio.all_tasks(loop)
    finally:
        asyncio.run_coroutine_threadsafe(loop.shutdown_default_executor(), loop).result(60)
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
