"""Runs every row once for each column.

Of the two columns that mix data planes, the gate runs only the rows about what passes between two
proxies; ``make soak`` runs the rest.
"""

import pytest

from .data_planes import COLUMNS
from .mesh import started

BETWEEN_PROXIES = {
    "test_the_target_arrives_as_it_was_written",
    "test_path_permissions_match_the_normalized_path",
    "test_trace_headers_pass_through",
    "test_trailers_pass_in_both_directions",
    "test_a_request_timeout_covers_the_whole_response",
    "test_instances_get_their_registered_weights",
    "test_the_callers_identity_is_forwarded_unless_sanitized",
    "test_every_behaviour_changes_under_load_without_a_failed_request",
}


def pytest_itemcollected(item):
    caller, callee = item.callspec.params["column"]
    if caller is not callee and item.originalname not in BETWEEN_PROXIES:
        item.add_marker(pytest.mark.soak)


@pytest.fixture(scope="package", params=COLUMNS, ids=lambda pair: f"{pair[0].name}>{pair[1].name}")
def column(request, tmp_path_factory):
    with started(*request.param, tmp_path_factory.mktemp("conformance")) as mesh:
        yield mesh


@pytest.fixture
def mesh(column):
    """The column's mesh, without the entries of earlier rows."""
    yield column
    column.reset()
