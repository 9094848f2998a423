"""Prometheus metrics of an agent's release, its credentials' time, and its disk."""

from __future__ import annotations

from collections.abc import Iterable
from math import nan
from pathlib import Path
from typing import override

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from lictor import __version__
from lictor.registry.agent.expiries import Expiries
from lictor.runtime.interfaces import Runtime


class AgentMetrics(Collector):
    """One agent's metrics, read at collection time."""

    def __init__(self, runtime: Runtime, expiries: Expiries, data_dir: Path | None) -> None:
        self._runtime = runtime
        self._expiries = expiries
        self._data_dir = data_dir

    @override
    def collect(self) -> Iterable[Metric]:
        """The current values."""
        build = GaugeMetricFamily(
            "lictor_agent_build_info",
            "Always 1, with the release that this agent runs.",
            labels=["version"],
        )
        build.add_metric([__version__], 1)
        yield build
        lifetimes = GaugeMetricFamily(
            "lictor_agent_credential_lifetime_seconds",
            "Seconds until a certificate, CA or token that this agent uses expires.",
            labels=["credential"],
        )
        warnings = GaugeMetricFamily(
            "lictor_agent_credential_warning_seconds",
            "Seconds before its expiry from which a credential needs an operator.",
            labels=["credential"],
        )
        for each in self._expiries.current():
            lifetimes.add_metric([each.credential], round(each.at - self._runtime.clock.wall()))
            warnings.add_metric([each.credential], round(each.warning))
        yield lifetimes
        yield warnings
        if self._data_dir is not None:
            yield GaugeMetricFamily(
                "lictor_agent_disk_free_bytes",
                "Bytes that are free on the disk of the data directory; NaN if that is unreadable.",
                value=self._free_bytes(self._data_dir),
            )

    def _free_bytes(self, directory: Path) -> float:
        try:
            return self._runtime.disk.free_bytes(directory)
        except OSError:
            return nan
