"""The short form of ``soak.chain``. It restarts no agent, since other tests share the site."""

import pytest
from soak import chain

pytestmark = [
    pytest.mark.needs_gunicorn,
    pytest.mark.needs_nginx,
    pytest.mark.needs_redis,
    pytest.mark.timeout(600),
]


def test_restarts_in_a_chain_of_real_programs_cost_no_request(process_site, tmp_path):
    process_site.load.is_paused = True
    steps = {"restarts": 1, "replacements": 1, "agent_restarts": 0}
    assert chain.run(process_site, tmp_path, "node-proxy", **steps, pause=0.2) > 30
