"""Load balancing over the healthy instances of services, from watches."""

from __future__ import annotations

from bisect import bisect
from copy import copy
from itertools import accumulate, count
from math import inf
from typing import Final, NamedTuple

from lictor.client.errors import PermissionDenied

from .api import API, Async, Driver, Sync, operation
from .catalog import read_instances
from .outage import Outage
from .records import Instance
from .steps import Ask, Follower, Steps, now
from .watch import BlockingQuery

MAX_ATTEMPTS: Final = 3
"""Instances that an HTTP client tries for one request."""
MAX_WATCHED: Final = 64
"""Each watch is a connection to the agent, which limits those of one address."""
DENIAL_GRACE: Final = 30.0
"""Seconds for which the last known instances serve while the agent denies the token."""
GOLDEN: Final = 0.6180339887498949
"""Its multiples spread evenly over the unit interval, however few there are."""


class Target(NamedTuple):
    """The instances that a host name stands for."""

    service: str
    tag: str = ""
    datacenter: str = ""


def target_of(host: str, domain: str) -> Target | None:
    """The target of ``[tag.]name.service[.datacenter].domain``; ``None`` for any other name."""
    name, suffix = host.lower().removesuffix("."), f".{domain.lower().strip('.')}"
    match name.removesuffix(suffix).split(".") if name.endswith(suffix) else ():
        case [*tag, service, "service"] if service:
            return Target(service, ".".join(tag))
        case [*tag, service, "service", datacenter] if service:
            return Target(service, ".".join(tag), datacenter)
    return None


def rotated(instances: list[Instance], turn: int) -> list[Instance]:
    """``instances``, beginning with the one whose turn it is by weight."""
    weights = [max(each.weight, 1) for each in instances]
    if len(set(weights)) > 1:
        first = bisect(list(accumulate(weights)), turn * GOLDEN % 1 * sum(weights))
    else:
        first = turn % max(len(instances), 1)
    return instances[first:] + instances[:first]


class _Watched:
    def __init__(self, target: Target, *, first_turn: int) -> None:
        tags = [target.tag] if target.tag else []
        self.query = BlockingQuery(
            read_instances(target.service, tags, "", target.datacenter, passing=True)
        )
        self.turns = count(first_turn)
        self.used: float = inf
        self.follower: Follower | None = None
        self._outage = Outage(f"watch of the service {target.service}")
        self._denial: PermissionDenied | None = None
        self._has_followed = False

    def follow(self) -> Steps[None]:
        if self._has_followed:  # callers wait for the first response after a restart
            self.query.reset()
        self._has_followed = True
        return self._follow()

    def _follow(self) -> Steps[None]:
        while True:
            try:
                # After a denial, a result that has not changed is news too.
                yield from self.query.poll() if self._denial else self.query.next()
            except Exception as error:  # noqa: BLE001  (it is logged, and must not end the watch)
                if isinstance(error, PermissionDenied):
                    self._denial = error
                yield from self._outage.pause(error)
            else:
                self._denial = None
                self._outage.end()

    def instances(self) -> Steps[list[Instance]]:
        if self.follower is not None:
            self.follower.revive()
        denial, since = self._denial, self._outage.denials.since
        if denial and since is not None and (yield from now()) >= since + DENIAL_GRACE:
            raise copy(denial)  # raising one object again and again would grow its traceback
        return self.query.value


class Balancer[Mode: (Sync, Async)](API[Mode]):
    """Chooses instances without a request. While the agent fails, it uses the last that it knew."""

    def __init__(self, driver: Driver) -> None:
        super().__init__(driver)
        self._watched: dict[Target, _Watched] = {}
        self._uses = count()

    @operation
    def choose(
        self, service: str, *, tag: str = "", datacenter: str = "", timeout: float | None = None
    ) -> Steps[list[Instance]]:
        """The passing instances in the order in which to try them: weighted round robin.

        The first call for a service asks the agent, for at most ``timeout`` seconds, and starts a
        watch that ends with the client.

        Raises:
            PermissionDenied: also once the agent has denied the watch's token for 30 seconds.
        """
        target = Target(service, tag, datacenter)
        if (watched := self._watched.get(target)) is None:
            # Processes that start together must not all begin with one instance.
            fresh = _Watched(target, first_turn=int((yield Ask.RANDOM) * 2**16))
            yield from fresh.query.poll(timeout)
            if (watched := self._watched.setdefault(target, fresh)) is fresh:
                fresh.follower = self._driver.follow(fresh.follow)
                self._evict()
        watched.used = next(self._uses)
        return rotated((yield from watched.instances()), next(watched.turns))

    def _evict(self) -> None:
        watched = self._watched.copy()
        if len(watched) > MAX_WATCHED:
            oldest = min(watched, key=lambda target: watched[target].used)
            if (evicted := self._watched.pop(oldest, None)) and evicted.follower is not None:
                evicted.follower.stop()
