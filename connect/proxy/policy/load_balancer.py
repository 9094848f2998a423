"""Load balancing: picks the endpoint for the next connection or request.

Pure: time and the rng are arguments. Each worker has one :class:`LoadBalancer` per upstream, asked
per connection at L4 and per request in HTTP mode.

Only the lowest priority (the nearest locality) with a usable endpoint takes part. In the policies
that compare load, weights decide which endpoints are drawn, and load decides between them: twice
the weight means twice as many draws, but a slow or busy endpoint loses whatever its weight.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Container, Hashable, Iterable, Sequence
from dataclasses import dataclass, field
from hashlib import blake2b
from math import exp, log
from operator import attrgetter
from typing import Final

import msgspec

DECAY: Final = 10.0
"""Seconds in which an observed latency decays to 1/e. Source: Finagle, ``PeakEwma.decayTime``."""

PENALTY: Final = 1e9
"""The assumed latency in seconds until an endpoint's first response, to avoid flooding it.

Source: Finagle, ``PeakEwma.Penalty``.
"""

MAX_WEIGHT: Final = 65535
MASK: Final = 2**64 - 1


@dataclass(frozen=True, slots=True)
class Candidate[KeyT: Hashable]:
    """An endpoint that may be chosen."""

    key: KeyT
    weight: int = 1
    """The instance's weight; 0 is chosen only if all are 0."""
    priority: int = 0


@dataclass(slots=True, eq=False)
class Load[KeyT: Hashable]:
    """What one worker knows of one endpoint's load."""

    key: KeyT
    weight: int
    outstanding: int = 0
    """Open connections, or requests in flight."""
    latency: float = 0.0
    """The peak EWMA in seconds as of ``stamp``; 0 before the first observation."""
    stamp: float = 0.0
    turn: int = 0
    """The current weight in smooth weighted round robin."""
    priority: int = 0
    seed: int = 0
    """The hash of the key; set only under a hashing policy."""

    def observe(self, latency: float, *, now: float) -> None:
        """Add a ``latency`` sample: a peak applies at once, a lower value gradually.

        Source: Finagle, ``PeakEwma.Metric.observe``.
        """
        decay = exp(-max(now - self.stamp, 0.0) / DECAY)
        self.latency = max(latency, self.latency * decay + latency * (1.0 - decay))
        self.stamp = now

    def cost(self, now: float) -> float:
        """The expected cost of the next request, in seconds times requests."""
        latency = self.latency * exp(-max(now - self.stamp, 0.0) / DECAY)
        if latency == 0.0 and self.outstanding:
            return PENALTY + self.outstanding
        return latency * (self.outstanding + 1)

    def weighted_load(self, _now: float) -> float:
        """The outstanding work relative to the weight."""
        return self.outstanding / self.weight if self.weight else float(self.outstanding)


class Choice[KeyT: Hashable](msgspec.Struct, frozen=True):
    """The chosen endpoint and the reason."""

    key: KeyT
    policy: str
    among: int
    """The number of candidates."""
    over: KeyT | None = None
    """The losing endpoint, if two were compared."""
    cost: float = 0.0
    cost_over: float = 0.0

    @property
    def reason(self) -> str:
        """The decision in words."""
        if self.among == 1:
            return "it is the only one"
        if self.over is None:
            return f"{self.policy} among {self.among}"
        return (
            f"{self.policy}: its cost is {self.cost:.3g}, that of {self.over}"
            f" {self.cost_over:.3g} (two drawn of {self.among})"
        )


type Policy[KeyT: Hashable] = Callable[[Sequence[Load[KeyT]], float, random.Random], Choice[KeyT]]


def _round_robin[KeyT: Hashable](
    loads: Sequence[Load[KeyT]], _now: float, _rng: random.Random
) -> Choice[KeyT]:
    """Smooth weighted round robin, as in nginx: proportional to the weights, without bursts."""
    best, total = loads[0], 0
    for load in loads:
        total += load.weight
        load.turn += load.weight
        if load.turn > best.turn:
            best = load
    best.turn -= total
    return Choice(best.key, "round_robin", len(loads))


def _random[KeyT: Hashable](
    loads: Sequence[Load[KeyT]], _now: float, rng: random.Random
) -> Choice[KeyT]:
    return Choice(_draw(loads, rng).key, "random", len(loads))


def _least_request[KeyT: Hashable](
    loads: Sequence[Load[KeyT]], now: float, rng: random.Random
) -> Choice[KeyT]:
    return _cheaper_of_two(loads, "least_request", Load.weighted_load, now, rng)


def _peak_ewma[KeyT: Hashable](
    loads: Sequence[Load[KeyT]], now: float, rng: random.Random
) -> Choice[KeyT]:
    return _cheaper_of_two(loads, "peak_ewma", Load.cost, now, rng)


def _cheaper_of_two[KeyT: Hashable](
    loads: Sequence[Load[KeyT]],
    policy: str,
    price: Callable[[Load[KeyT], float], float],
    now: float,
    rng: random.Random,
) -> Choice[KeyT]:
    """The cheaper of two random endpoints; the first on a tie.

    Source: Mitzenmacher, The Power of Two Choices in Randomized Load Balancing.
    """
    first = _draw(loads, rng)
    if len(loads) == 1:
        return Choice(first.key, policy, 1)
    second = _draw([load for load in loads if load is not first], rng)
    ours, other = price(first, now), price(second, now)
    if other < ours:
        return Choice(second.key, policy, len(loads), first.key, other, ours)
    return Choice(first.key, policy, len(loads), second.key, ours, other)


def _least_of[KeyT: Hashable](
    loads: Sequence[Load[KeyT]], count: int, rng: random.Random
) -> Choice[KeyT]:
    """``least_request`` with a ``ChoiceCount`` above two."""
    left, drawn = list(loads), []
    for _ in range(min(count, len(loads))):
        drawn.append(_draw(left, rng))
        left.remove(drawn[-1])
    return Choice(
        min(drawn, key=lambda load: load.weighted_load(0.0)).key, "least_request", len(loads)
    )


def hash_of(text: str) -> int:
    """A 64-bit hash that is the same in every process."""
    return int.from_bytes(blake2b(text.encode(errors="replace"), digest_size=8).digest(), "big")


def _rendezvous[KeyT: Hashable](loads: Sequence[Load[KeyT]], hashed: int) -> Load[KeyT]:
    """Weighted rendezvous hashing: the endpoint with the highest score for ``hashed``.

    It gives what a hash ring or a Maglev table approximates, without a table to build: shares that
    follow the weights, and no key moves unless its endpoint leaves or a new one takes it.
    """

    def score(load: Load[KeyT]) -> float:
        mixed = (load.seed ^ hashed) * 0xBF58476D1CE4E5B9 & MASK
        mixed = (mixed ^ mixed >> 32) * 0x94D049BB133111EB & MASK
        return log(((mixed >> 12) + 0.5) / 2**52) / (load.weight or 1)

    return max(loads, key=score)


def _draw[KeyT: Hashable](loads: Sequence[Load[KeyT]], rng: random.Random) -> Load[KeyT]:
    """A weighted random choice; uniform if all weights are 0."""
    left = rng.random() * sum(load.weight for load in loads)
    for load in loads:
        left -= load.weight
        if left < 0:
            return load
    return loads[int(rng.random() * len(loads))]


POLICIES: Final[dict[str, Policy[Hashable]]] = {
    "round_robin": _round_robin,
    "random": _random,
    "least_request": _least_request,
    "ring_hash": _random,
    "maglev": _random,
    "peak_ewma": _peak_ewma,
}
"""By ``LoadBalancer.Policy`` of a ``service-resolver``; the last is specific to Lictor."""
HASHING: Final = frozenset({"ring_hash", "maglev"})
"""The policies that follow a hash; they choose at random only if there is none."""

DEFAULT_POLICY: Final = "peak_ewma"


def known_policy(name: str) -> str:
    """``name`` if supported, else the default."""
    return name if name in POLICIES else DEFAULT_POLICY


@dataclass(slots=True)
class LoadBalancer[KeyT: Hashable]:
    """Tracks the load of one upstream's endpoints and chooses among them.

    Invariants
        B1  ``loads`` has exactly the candidates of the last :meth:`update`, with later changes.
        B2  Work begun on an endpoint that was since removed is forgotten, never counted elsewhere.
    """

    rng: random.Random
    policy: str = DEFAULT_POLICY
    loads: dict[KeyT, Load[KeyT]] = field(default_factory=dict)
    choice_count: int = 2
    """How many endpoints ``least_request`` compares."""
    _tiered: bool = False
    """Whether the endpoints have different priorities."""

    def update(self, candidates: Iterable[Candidate[KeyT]], *, policy: str | None = None) -> None:
        """Replace the endpoints with ``candidates``; those that remain keep their load."""
        if policy is not None:
            self.policy = known_policy(policy)
        listed = {candidate.key: candidate for candidate in candidates}
        self.change(self.loads.keys() - listed.keys(), listed.values())
        self.loads = {key: self.loads[key] for key in listed}

    def change(self, removed: Iterable[KeyT], candidates: Iterable[Candidate[KeyT]]) -> None:
        """Remove some endpoints, and add or update ``candidates``."""
        for key in removed:
            del self.loads[key]
        for candidate in candidates:
            weight = min(max(candidate.weight, 0), MAX_WEIGHT)
            load = self.loads.setdefault(candidate.key, Load(candidate.key, weight))
            load.weight, load.priority = weight, candidate.priority
            if self.policy in HASHING and not load.seed:
                load.seed = hash_of(repr(candidate.key))
        self._tiered = len(set(map(attrgetter("priority"), self.loads.values()))) > 1

    def choose(
        self, *, now: float, usable: Container[KeyT] | None = None, hashed: int | None = None
    ) -> Choice[KeyT] | None:
        """Choose an endpoint, among ``usable`` if given; ``None`` if there is none."""
        loads = [load for key, load in self.loads.items() if usable is None or key in usable]
        loads = [load for load in loads if load.weight] or loads
        if not loads:
            return None
        if self._tiered:
            nearest = min(load.priority for load in loads)
            loads = [load for load in loads if load.priority == nearest]
        if hashed is not None and self.policy in HASHING:
            return Choice(_rendezvous(loads, hashed).key, self.policy, len(loads))
        if self.choice_count > 2 and self.policy == "least_request":
            return _least_of(loads, self.choice_count, self.rng)
        return POLICIES[self.policy](loads, now, self.rng)  # type: ignore[arg-type, return-value]  # any key

    def begin(self, key: KeyT) -> None:
        """Count a new connection or request to ``key``."""
        if load := self.loads.get(key):
            load.outstanding += 1

    def end(self, key: KeyT, *, now: float, latency: float | None = None) -> None:
        """Count its end. ``latency`` is in seconds, or ``None`` after a failure.

        Failures are not sampled, or an endpoint that fails fast would look best.
        """
        load = self.loads.get(key)
        if load is None:
            return  # B2
        load.outstanding = max(load.outstanding - 1, 0)
        if latency is not None:
            load.observe(latency, now=now)
