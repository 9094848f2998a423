"""The state of ``lictor rollout``, which it keeps in the ``Meta`` of a service-splitter. Pure.

One write changes the weights and the state, so they cannot disagree. The command resumes from it,
and the doctor reads its deadline. It takes two keys, since a value has at most 512 characters.
"""

from __future__ import annotations

from typing import Annotated, Final, TypeAlias

import msgspec

from .traffic_entries import ServiceSplitter

META_KEY: Final = "lictor-rollout"
SETTINGS_KEY: Final = "lictor-rollout-settings"
MAX_STEPS: Final = 20

Count: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=2**62)]
Percent: TypeAlias = Annotated[int, msgspec.Meta(ge=1, le=100)]
Weight: TypeAlias = Annotated[float, msgspec.Meta(ge=0, le=100)]
Amount: TypeAlias = Annotated[float, msgspec.Meta(ge=0, le=10**10)]


class Summary(msgspec.Struct, frozen=True, array_like=True):
    """The figures of one subset during one step."""

    requests: Count = 0
    failures: Count = 0
    client_errors: Count = 0
    open: Count = 0
    percentiles: tuple[float, float, float] | None = None
    """P50, P95 and P99 in seconds; ``None`` if no request was timed."""
    retried: Count = 0
    cancelled: Count = 0


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The flags of these names, by which steps are decided. Times are in seconds."""

    interval: Amount = 60.0
    step_timeout: Amount | None = None
    min_requests: Annotated[int, msgspec.Meta(ge=0)] = 100
    min_success: Amount = 90
    """In percent."""
    max_error_increase: Amount = 1
    """In percentage points."""
    max_latency_ratio: Amount = 2
    latency_tolerance: Amount = 0.001
    allow_unmeasured: bool = False
    warm_up: Amount | None = None

    @property
    def time_to_warm_up(self) -> float:
        """For how long the new subset may be slow in the first step."""
        return self.interval / 2 if self.warm_up is None else self.warm_up

    @property
    def timeout(self) -> float:
        """For how long an undecided step is measured."""
        return 5 * self.interval if self.step_timeout is None else self.step_timeout


class RolloutState(msgspec.Struct, frozen=True, kw_only=True):
    """A rollout in progress."""

    run: str = ""
    """Identifies the process in charge, so that one that was taken over notices."""
    old: str
    new: str
    steps: Annotated[tuple[Percent, ...], msgspec.Meta(max_length=MAX_STEPS)]
    step: Percent
    """The new subset's share of the traffic of both."""
    before: tuple[Weight, Weight | None]
    """The weights of the old and the new subset before the rollout; ``None`` for no split."""
    created: bool
    """Whether the rollout created the splitter."""
    implicit: str = ""
    """``old`` or ``new``, if that subset's split names none and relies on ``DefaultSubset``."""
    baseline: Summary | None = None
    """The old subset's figures from the last step in which it had enough traffic."""
    deadline: Count = 0
    """The Unix time by which a running command writes the entry again."""
    settings: Settings = Settings()

    def __post_init__(self) -> None:
        if self.step not in self.steps:
            raise ValueError("the step is not one of the steps")


def state_of(splitter: ServiceSplitter | None) -> RolloutState | None:
    """The rollout that ``splitter`` records, if any. Raises msgspec.DecodeError."""
    meta = (splitter.meta if splitter else None) or {}
    if META_KEY not in meta:
        return None
    state = msgspec.json.decode(meta[META_KEY], type=RolloutState)
    settings = msgspec.json.decode(meta.get(SETTINGS_KEY, "{}"), type=Settings)
    return msgspec.structs.replace(state, settings=settings)


def with_state(splitter: ServiceSplitter, state: RolloutState | None) -> ServiceSplitter:
    """``splitter`` with this record of a rollout, or with none."""
    own = {META_KEY, SETTINGS_KEY}
    meta = {key: text for key, text in (splitter.meta or {}).items() if key not in own}
    if state is not None:
        fields = msgspec.structs.asdict(state)
        meta[SETTINGS_KEY] = msgspec.json.encode(fields.pop("settings")).decode()
        meta[META_KEY] = msgspec.json.encode(fields).decode()
    return msgspec.structs.replace(splitter, meta=meta or None)
