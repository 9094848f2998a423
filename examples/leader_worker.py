"""A worker of which only one copy works at a time, with settings that change while it runs.

lictor agent -dev &
python examples/leader_worker.py    # twice; stop the leader, and the other takes over
lictor kv put report/settings/interval 0.2
"""

import logging
import os
import signal
import sys
from dataclasses import dataclass

from lictor.client import AgentError, Client, LiveSettings, Op, TransactionFailed

log = logging.getLogger("report")


@dataclass(frozen=True)
class Settings:
    """The keys below ``report/settings/``."""

    interval: float = 1.0


def lead(client: Client, settings: LiveSettings[Settings]) -> None:
    """Wait for the lock, and work until it is lost."""
    with client.lock("report/leader") as held:
        log.info("leading with the fencing token %d", held.fencing_token)
        while not held.lost.is_set():
            try:
                # The check refuses the write if another worker has taken over meanwhile.
                client.kv.transaction(
                    Op.check_session(held.key, held.session),
                    Op.put("report/written-by", str(os.getpid())),
                )
            except TransactionFailed:
                break
            except AgentError as error:
                if not error.is_transient:
                    raise
                log.warning("the report may not have been written: %s", error)
            held.lost.wait(settings.current.interval)
    log.info("no longer leading")


def main() -> None:
    """Run until SIGTERM or Ctrl-C, which release the lock and deregister."""
    logging.basicConfig(level=logging.INFO)
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: sys.exit())
    with Client() as client, client.register("report", service_id=f"report-{os.getpid()}"):
        settings = client.settings("report/settings/", Settings)
        while True:
            lead(client, settings)


if __name__ == "__main__":
    main()
