"""Errors that other programs match by their text; ``lictor/phrases.py`` names each program.

The patterns are spelled out here, so that a change to that module fails too.
"""

import base64
import re

from support.cases.acl_login_cases import method
from support.newer_api import NODE, as_user
from support.simulated_acl import ROOT

NOBODY = "99999999-9999-4999-8999-999999999999"
TAKEN = "88888888-8888-4888-8888-888888888888"
LARGE = base64.b64encode(bytes(512 * 1024 + 1)).decode()

MATCHED = [
    ("/session/create", {"TTL": "1s"}, "^Invalid Session TTL"),
    ("/session/create", {"Node": NODE["Node"]}, "Missing check 'serfHealth' registration"),
    (f"/kv/a?acquire={NOBODY}", b"", "^invalid session"),
    ("/kv/a?ns=team", b"", "(?i)namespaces .* Consul Enterprise feature"),
    ("/txn", [{"KV": {"Verb": "lock", "Key": "a"}}], "missing session"),
    ("/txn", [{"KV": {"Verb": "get", "Key": "a"}}], "doesn't exist"),
    ("/txn", [{"KV": {"Verb": "set", "Key": "a", "Value": LARGE}}], "is too large"),
    ("/agent/check/register", {"Name": "c", "TTL": "soon"}, "invalid duration"),
    ("/agent/check/register", {"Name": "c", "TTL": "9s", "ServiceID": "x"}, 'x" does not exist'),
    ("/acl/bootstrap", b"", r"ACL bootstrap no longer allowed \(reset index: \d+\)$"),
    ("/acl/token", {"AccessorID": TAKEN}, "AccessorID is already in use"),
    ("/acl/token", {"SecretID": ROOT}, "SecretID is already in use"),
    ("/acl/policy", {"Name": "a"}, 'Invalid Policy: A Policy with Name "a" already exists'),
    ("/acl/role", {"Name": "a"}, 'Invalid Role: A Role with Name "a" already exists'),
    (
        "/acl/binding-rule",
        {"AuthMethod": "a", "BindType": "x", "BindName": "a"},
        'unknown BindType "x"',
    ),
]


@as_user()
async def test_errors_have_the_phrases_that_clients_match(user):
    await user.put("/catalog/register", NODE)
    await user.put("/acl/policy", {"Name": "a"})
    await user.put("/acl/role", {"Name": "a"})
    await user.put("/acl/token", {"AccessorID": TAKEN})
    await user.put("/acl/auth-method", method("a"))
    for path, body, pattern in MATCHED:
        status, text = await user.send("PUT", path, body, at="s0")
        assert status >= 400, path
        assert re.search(pattern, text.decode()), (pattern, text)


@as_user()
async def test_an_error_can_quote_a_value_that_is_not_text(user):
    for path, expected in (
        ("/kv/a?wait=%ff", 400),
        ("/kv/a?index=%ff", 400),
        ("/kv/a?max_stale=1%ff", 400),
        ("/connect/intentions/match?by=%ff", 500),
    ):
        status, text = await user.send("GET", path)
        assert (status, text[:1]) == (expected, b"?"), text


@as_user()
async def test_deregistering_an_unknown_service_has_the_phrase_of_the_newer_api(user):
    status, text = await user.send("PUT", "/agent/service/deregister/a", at="s0")
    assert status == 404
    assert b"Unknown service ID" in text


@as_user()
async def test_a_name_that_is_not_utf8_is_not_blamed_on_the_token(user):
    for path in ("/kv/%ff", "/kv/a%ff?recurse&index=1", "/catalog/node/%ff", "/health/service/%ff"):
        status, text = await user.send("GET", path)
        assert (status, b"UTF-8" in text) == (400, True), (path, text)
    status, text = await user.send("GET", "/kv/a?token=%ff", token="")
    assert (status, b"ACL not found" in text) == (403, True)
