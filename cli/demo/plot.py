"""The demo's plot: request latency by instance, under each load balancing policy."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

from lictor.process.errors import Failure

from .load import Request, tally_of


def require_matplotlib() -> None:
    """Raise Failure, with an install hint, if matplotlib is missing."""
    try:
        import matplotlib  # noqa: F401 - an availability check
    except ImportError as error:
        raise Failure("-plot requires matplotlib: pip install matplotlib") from error


def draw(measured: Mapping[str, Sequence[Request]], hosts: Sequence[str], path: Path) -> None:
    """Plot the requests to ``path``, in its extension's format. Raises Failure on a write error."""
    import matplotlib as mpl

    mpl.use("Agg")
    from matplotlib import pyplot as plt

    figure, panels = plt.subplots(
        1, len(measured), figsize=(9, 3.9), sharey=True, squeeze=False, layout="constrained"
    )
    for axes, (policy, requests) in zip(panels[0], measured.items(), strict=True):
        tally = tally_of(requests, hosts)
        for host in hosts:
            theirs = [one for one in requests if host in one.answer]
            axes.scatter(
                [one.at for one in theirs],
                [one.took * 1e3 for one in theirs],
                s=12,
                label=f"{host}: {tally.shares[host]:.0%}",
            )
        axes.set_title(f"{policy}: median {tally.median * 1e3:.0f} ms")
        axes.set_xlabel("seconds")
        axes.set_ylim(bottom=0)
        axes.legend(loc="upper center", bbox_to_anchor=(0.5, -0.16), ncol=len(hosts), frameon=False)
    panels[0][0].set_ylabel("latency (ms)")
    try:
        figure.savefig(path, dpi=110)
    except (OSError, ValueError) as error:
        raise Failure(f"Error writing {path}: {error}") from error
    plt.close(figure)
