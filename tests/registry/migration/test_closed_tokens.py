"""Which tokens a closed migration still accepts."""

import pytest
from support import host_records
from support.catalog import Log

from lictor.registry.errors import NoToken
from lictor.registry.model.acl_settings import ACLSettings
from lictor.registry.model.migration.record import Migration
from lictor.registry.queries.token_resolver import resolve
from lictor.registry.state.view import View


def test_a_managed_host_keeps_its_rights_and_the_default_policy_allows_nothing():
    log, settings = Log(), ACLSettings("dc1", default="allow")
    log.commit(host_records.adopt(), host_records.invite(), host_records.enroll("h"))
    secret = next(iter(log.state.tokens.rows.values())).secret_id
    before = resolve(View(log.state), secret, settings)
    log.state.migration.put(Migration(id="m", phase="mirroring", closed=True), index=log.index)
    assert resolve(View(log.state), secret, settings) == before
    with pytest.raises(NoToken):
        resolve(View(log.state), "", settings)
