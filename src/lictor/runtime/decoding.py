"""Makes a type safe to decode in several threads.

msgspec compiles a class at its first use, and publishes the result before it is complete. Another
thread that decodes the class meanwhile crashes the interpreter.
"""

from __future__ import annotations

import os
import threading
from functools import lru_cache
from typing import Any, Final

import msgspec

_LOCK: Final = threading.RLock()
if hasattr(os, "register_at_fork"):  # the client also runs on Windows
    os.register_at_fork(
        before=_LOCK.acquire, after_in_parent=_LOCK.release, after_in_child=_LOCK.release
    )


def compiled[T](shape: T) -> T:
    """``shape``, once msgspec has compiled every class in it."""
    _compile(shape)
    return shape


@lru_cache(maxsize=1024)
def _compile(shape: Any) -> None:
    with _LOCK:
        msgspec.msgpack.Decoder(shape)
