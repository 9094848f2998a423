"""Generators of the reference pages in ``docs/``. ``make docs`` runs all of them."""

from . import (
    bench_chart,
    commands,
    configuration,
    data_planes,
    http_api,
    limits,
    metrics,
    python_client,
)

GENERATED = {
    "cli.md": commands.page,
    "configuration.md": configuration.page,
    "data-planes.md": data_planes.page,
    "http-api.md": http_api.page,
    "images/bench.svg": bench_chart.image,
    "limits.md": limits.page,
    "metrics.md": metrics.page,
    "python-reference.md": python_client.page,
}
