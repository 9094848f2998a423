"""``auto_reload_config``: reloads the agent when a configuration or TLS file has changed.

The files are polled by path. That also sees replaced files and swapped symbolic links, which is how
editors, Kubernetes and certificate tools update them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

from lictor.registry.config import AgentConfig
from lictor.registry.config.sources import path_format
from lictor.runtime.interfaces import Clock

POLL_INTERVAL: Final = 0.5
"""Seconds. A change is applied once the files have been the same at two polls in a row."""

Stamps = dict[Path, tuple[int, int, int] | None]
"""The inode, size and change time of each file; ``None`` if it cannot be read."""


def stamps(paths: Sequence[Path], config: AgentConfig) -> Stamps:
    """The state of the configuration files in ``paths``, and of the TLS files of ``config``."""
    files = [file for path in paths for file in _files(path) if _is_config(file, path)]
    for interface in (config.tls.internal_rpc, config.tls.https, config.tls.grpc):
        names = (interface.ca_file, interface.ca_path, interface.cert_file, interface.key_file)
        files += [file for name in names if name for file in _files(Path(name))]
    return {file: _stamp(file) for file in files}


def _is_config(file: Path, given: Path) -> bool:
    """Logs and an editor's temporary files in a directory are no reason to reload."""
    return file == given or path_format(file.name) is not None


def _files(path: Path) -> Iterator[Path]:
    try:
        yield from list(path.iterdir())
    except OSError:
        yield path


def _stamp(file: Path) -> tuple[int, int, int] | None:
    try:
        status = file.stat()
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_ctime_ns


async def reload_on_change(
    applied: Stamps, look: Callable[[], Stamps], reload: Callable[[], None], clock: Clock
) -> None:
    """Call ``reload`` whenever ``look`` has settled on something new, until cancelled."""
    previous = applied
    while True:
        await clock.sleep(POLL_INTERVAL)
        current = look()
        if current == previous != applied:  # a certificate and its key are written one by one
            applied = current
            reload()
        previous = current
