from __future__ import annotations

import pytest
from support.browser import CHROMIUM, NO_CHROMIUM, WIDE, chromium


@pytest.fixture(scope="module")
def context():
    if CHROMIUM is None:
        pytest.skip(NO_CHROMIUM)
    with chromium() as browser:
        yield browser.new_context(viewport=WIDE)
