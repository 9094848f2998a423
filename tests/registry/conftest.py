import pytest
from support.catalog import Log


@pytest.fixture
def log():
    return Log()
