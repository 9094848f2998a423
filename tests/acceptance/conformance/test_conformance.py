"""The conformance table: each test of a ``*_rows`` module is a row, and ``columns`` has the rest.

This file runs the columns without an Envoy. A parallel run gives each file to one worker, which
builds the site once.
"""

from . import coverage
from .columns import COLUMNS, column_fixture
from .listener_rows import *  # noqa: F403
from .routine_rows import *  # noqa: F403
from .traffic_rows import *  # noqa: F403

column = column_fixture(COLUMNS.keys() - coverage.GATEWAYS - coverage.ENVOY_SIDECARS)


def test_the_coverage_names_only_rows_and_columns_that_exist():
    named = [*coverage.ONLY.items(), *coverage.REPEATED.items()]
    for _, columns, rows in coverage.EXEMPT + coverage.DEFECTS:
        named += [(column, rows) for column in columns]
    for column, rows in named:
        assert column in COLUMNS
        assert [row for row in rows if f"test_{row.partition('[')[0]}" not in globals()] == []
