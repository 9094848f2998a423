"""Settings that follow the keys below a prefix."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from inspect import iscoroutinefunction
from pathlib import Path
from typing import Final, Self

from lictor.client import settings_cache
from lictor.client.errors import ClientError, InvalidSettings

from .kv import read_key, read_whole_prefix
from .outage import Outage, log
from .requests import Read, fetch
from .response import Response
from .settings_model import build, require_model
from .steps import Blocking, Follower, Sleep, Steps
from .watch import MIN_INTERVAL, BlockingQuery

CACHED_START_TIMEOUT: Final = 2.0
"""Seconds that a program with a cache file waits for the cluster before it starts without it."""


class LiveSettings[T]:
    """A model that is replaced as a whole when its keys change.

    Read ``current`` once for each unit of work, and its fields belong together.
    """

    _current: T
    error: Exception | None = None
    """Why ``current`` may be outdated: an ``InvalidSettings``, or the failure of the agent."""

    def __init__(self) -> None:
        self._follower: Follower | None = None

    @property
    def current(self) -> T:
        """The last settings that were valid."""
        if self._follower is not None:
            self._follower.revive()
        return self._current

    @current.setter
    def current(self, settings: T) -> None:
        self._current = settings

    @current.deleter
    def current(self) -> None:  # ``mock.patch.object`` deletes it before it restores it
        del self._current

    def close(self) -> None:
        """Stop following changes. Closing the client does that too."""
        if self._follower is not None:
            self._follower.stop()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class SettingsFollower[T]:
    """Keeps ``settings`` current."""

    def __init__(
        self,
        prefix: str,
        model: type[T],
        *,
        cache: settings_cache.Location | None,
        on_change: Callable[[T], object] | None,
        on_error: Callable[[Exception], object] | None,
    ) -> None:
        require_model(model)
        if iscoroutinefunction(on_change) or iscoroutinefunction(on_error):
            raise TypeError("on_change and on_error must not be coroutine functions")
        self._prefix = f"{prefix.strip('/')}/".lstrip("/")
        self._model = model
        self._cache = None if cache is None else Path(cache).absolute()
        self._on_change = on_change
        self._on_error = on_error
        self._entries = read_whole_prefix(self._prefix)  # or defaults would replace hidden keys
        path, _, query, _ = self._entries
        self._query = BlockingQuery(Read(path, self._values, query, may_be_missing=True))
        self._applied: Mapping[str, bytes] | None = None
        self._has_followed = False
        self.settings: LiveSettings[T] = LiveSettings()

    def followed_by(self, follower: Follower) -> None:
        """Tell the settings what runs :meth:`follow`."""
        self.settings._follower = follower  # noqa: SLF001

    def start(self) -> Steps[None]:
        """Load the settings; from the cache file, if the cluster is down or has a bad value.

        Raises:
            InvalidSettings, AgentError: and the file is of no use either.
            OSError: the file cannot be written.
        """
        cached = None
        if self._cache is not None:
            cached = yield Blocking(partial(settings_cache.load, self._cache, self._prefix))
        try:
            yield from self._poll(None if cached is None else CACHED_START_TIMEOUT)
            self._apply(self._query.value)
        except ClientError as error:
            if cached is None or not (error.is_transient or isinstance(error, InvalidSettings)):
                raise
            try:
                self._apply(cached)
            except InvalidSettings:  # it was written for another model
                raise error from None
            self._report(error)
        else:
            yield from self._save()

    def follow(self) -> Steps[None]:
        """Follow changes until cancelled."""
        if self._has_followed:  # an earlier run may have ended before it applied a response
            self._query.reset()
        self._has_followed = True
        return self._follow()

    def _follow(self) -> Steps[None]:
        outage = Outage(f"watch of the settings {self._prefix}")
        while True:
            try:
                yield from self._poll()
                yield from self._update(self._query.value)
            except Exception as error:  # noqa: BLE001  (a model's own code may raise anything)
                self._query.reset()
                self._report(error, is_logged=True)
                yield from outage.pause(error)
            else:
                outage.end()
                yield Sleep(MIN_INTERVAL)

    def _poll(self, timeout: float | None = None) -> Steps[None]:
        yield from self._query.poll(timeout)
        if self._prefix and not self._query.value:
            # The anonymous token is not told that a list was filtered, but one key is refused.
            yield from fetch(read_key(self._prefix), timeout=timeout)

    def _values(self, response: Response) -> Mapping[str, bytes]:
        entries = self._entries.parse(response)
        return {entry.key.removeprefix(self._prefix): entry.value for entry in entries}

    def _apply(self, values: Mapping[str, bytes]) -> None:
        self.settings.current = build(self._model, self._prefix, values)
        self._applied = values

    def _update(self, values: Mapping[str, bytes]) -> Steps[None]:
        settings, before = self.settings, self.settings.current
        if values == self._applied:
            settings.error = None
            return
        try:
            self._apply(values)
        except InvalidSettings as error:
            self._report(error)
            return
        settings.error = None
        if settings.current != before:
            _call(self._on_change, settings.current)
        try:
            yield from self._save()
        except OSError as error:
            log("warning", "the settings %s were not saved: %s", self._prefix, error)

    def _save(self) -> Steps[None]:
        if self._cache is not None and self._applied is not None:
            yield Blocking(partial(settings_cache.save, self._cache, self._prefix, self._applied))

    def _report(self, error: Exception, *, is_logged: bool = False) -> None:
        """Tell of each different error once."""
        last, self.settings.error = self.settings.error, error
        if type(last) is type(error) and (is_logged or str(last) == str(error)):
            return
        if not is_logged:
            log("warning", "keeping the last good settings of %s: %s", self._prefix, error)
        _call(self._on_error, error)


def _call[T](callback: Callable[[T], object] | None, argument: T) -> None:
    try:
        if callback is not None:
            callback(argument)
    except Exception:  # noqa: BLE001  (it must not end the watch)
        log("error", "a callback of the settings failed", exc_info=True)
