"""Builds a site per file, and runs the rows on it column by column, as ``coverage`` says."""

import pytest
from support.site import layout
from support.soak import SOAK

pytest.register_assert_rewrite(
    *(f"{__package__}.{name}_rows" for name in ("listener", "routine", "traffic"))
)

from . import coverage  # noqa: E402 - after the registration
from .mesh import reference_site  # noqa: E402


def cell(item):
    """The column of a test and the names of its row; ``None`` if it is not of this table."""
    if "conformance_site" not in getattr(item, "fixturenames", ()):
        return None
    column, row = item.callspec.params["column"], item.originalname.removeprefix("test_")
    return column, {row, f"{row}[{item.callspec.id.removeprefix(f'{column}-')}]"}


def pytest_itemcollected(item):
    if found := cell(item):
        item.add_marker(pytest.mark.needs_envoy)  # every agent serves xDS
        if coverage.is_repeated(*found):
            item.add_marker(pytest.mark.release)
        if defect := coverage.reason(coverage.DEFECTS, *found):
            item.add_marker(pytest.mark.xfail(reason=defect))


def pytest_collection_modifyitems(items):
    def is_exempt(item):
        return (found := cell(item)) and not coverage.exists(*found)

    items[:] = [item for item in items if not is_exempt(item)]


@pytest.fixture(scope="module")
def conformance_site(tmp_path_factory):
    """A site of its own, because rows restart agents and change the whole mesh.

    No row is about the servers, and a single one holds no election on a busy machine.
    """
    servers = layout.SERVERS if SOAK else layout.SERVERS[:1]
    with reference_site(tmp_path_factory.mktemp("conformance"), servers=servers) as site:
        yield site


@pytest.fixture
def mesh(column):
    """The column's mesh, without the entries of earlier rows."""
    yield column
    column.end_row()
