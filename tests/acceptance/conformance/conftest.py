"""Runs every row once for each column."""

import pytest

from .data_planes import COLUMNS
from .mesh import started


@pytest.fixture(scope="package", params=COLUMNS, ids=lambda pair: f"{pair[0].name}>{pair[1].name}")
def column(request, tmp_path_factory):
    with started(*request.param, tmp_path_factory.mktemp("conformance")) as mesh:
        yield mesh


@pytest.fixture
def mesh(column):
    """The column's mesh, without the entries of earlier rows."""
    yield column
    column.reset()
