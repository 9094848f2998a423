from __future__ import annotations

import pytest
from support.browser import WIDE, chromium


@pytest.fixture(scope="module")
def context():
    with chromium() as browser:
        yield browser.new_context(viewport=WIDE)
