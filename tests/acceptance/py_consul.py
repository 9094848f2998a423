"""What the tests of py-consul share."""

from __future__ import annotations

from collections.abc import Callable

import consul

from acceptance.processes import Agent, bounded


def client_of(agent: Agent, **options: object) -> consul.Consul:
    return consul.Consul(host="127.0.0.1", port=agent.ports.http, **options)


def eventually(what: str, holds: Callable[[], object], *, seconds: float = 10.0) -> None:
    with bounded(what, seconds=seconds) as attempts:
        for _ in attempts:
            if holds():
                return
