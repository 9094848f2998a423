"""Generators of the reference pages in ``docs/``. ``make docs`` runs all of them."""

from functools import partial

from . import (
    bench_chart,
    commands,
    configuration,
    data_planes,
    definitions,
    http_api,
    http_layout,
    http_routes,
    limits,
    metrics,
    python_client,
)

GENERATED = {
    "reference/cli.md": commands.page,
    "reference/configuration.md": configuration.page,
    "reference/data-planes.md": data_planes.page,
    "reference/http-api.md": http_api.page,
    "images/bench.svg": bench_chart.image,
    "reference/limits.md": limits.page,
    "reference/metrics.md": metrics.page,
    "reference/python-reference.md": python_client.page,
    "reference/acl-rules.md": http_api.acl_page,
    "reference/errors.md": http_api.errors_page,
    "reference/services.md": definitions.services_page,
    "reference/checks.md": definitions.checks_page,
    "reference/config-entries.md": definitions.kinds_page,
    "reference/envoy-extensions.md": definitions.extensions_page,
    **{
        f"reference/{page}": partial(commands.command_page, name)
        for name, page in commands.PAGES.items()
    },
    **{
        f"reference/{page}": partial(definitions.kind_page, kind)
        for kind, page in definitions.KIND_PAGES.items()
    },
    **{f"reference/{page}": partial(http_routes.page, page) for page in http_layout.pages()},
}
