from __future__ import annotations

import pytest
from support.browser import WIDE, chromium
from support.reverse_proxy import reverse_proxy
from support.ui_site import ROOT, ROUTES, TEAM, logged_in, running


@pytest.fixture(scope="module")
def context():
    with chromium() as browser:
        yield browser.new_context(viewport=WIDE)


@pytest.fixture(scope="module")
def api(context, tmp_path_factory):
    with running(tmp_path_factory.mktemp("agent")) as api:
        yield api


@pytest.fixture(scope="module")
def proxy(api):
    with reverse_proxy(api.agent.ports.http, ROUTES) as url:
        yield url


@pytest.fixture(scope="module")
def team(context, proxy):
    """Loading the UI takes longer than most of these tests, so they share a tab."""
    yield from logged_in(context, proxy, TEAM)


@pytest.fixture(scope="module")
def operator(context, proxy):
    yield from logged_in(context, proxy, ROOT)


@pytest.fixture
def tab(team):
    team.page.bring_to_front()
    yield team
    if team.page.evaluate("document.querySelector('dialog, main form')"):
        team.open("no-such-page")
    team.page.unroute_all(behavior="ignoreErrors")
    assert team.problems == []
