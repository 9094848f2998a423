"""Fixtures of the check tests."""

import pytest
import trustme


@pytest.fixture(scope="module")
def authority():
    return trustme.CA()
