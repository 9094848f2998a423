"""The columns of the conformance table in which the caller is a gateway."""

from . import coverage
from .columns import column_fixture
from .listener_rows import *  # noqa: F403
from .routine_rows import *  # noqa: F403
from .traffic_rows import *  # noqa: F403

column = column_fixture(coverage.EDGE_GATEWAYS)
