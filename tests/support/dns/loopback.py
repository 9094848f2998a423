"""A runtime on the real network, with a clock that tests advance."""

from random import Random

from lictor.runtime.interfaces import Runtime
from lictor.runtime.system import SystemNetwork
from support.manual_clock import ManualClock


def loopback_runtime(*, clock=None, network=None, seed=7):
    return Runtime(
        clock=clock or ManualClock(),
        rng=Random(seed),
        disk=None,
        network=network or SystemNetwork(),
    )
