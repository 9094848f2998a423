"""A write is refused for a setting that admits more than it seems to, and a stored entry loads."""

import base64
import json

import pytest
from support.jwt_issuer import Issuer

from lictor.registry.config_entries.validation import read_entry, read_new_entry
from lictor.registry.errors import Refused

PUBLIC = {"JSONWebKeySet": Issuer().entry()["JSONWebKeySet"]}
PUBLIC_KEY = json.loads(base64.b64decode(PUBLIC["JSONWebKeySet"]["Local"]["JWKS"]))["keys"][0]


def behind(**proxies):
    return {"Listeners": [{"Port": 80, "Protocol": "http", "TrustedProxies": proxies}]}


def inline(*keys):
    jwks = base64.b64encode(json.dumps({"keys": keys}).encode()).decode()
    return {"JSONWebKeySet": {"Local": {"JWKS": jwks}}}


@pytest.mark.parametrize(
    ("kind", "exposed", "safe"),
    [
        ("api-gateway", behind(Hops=1), behind(Hops=1, CIDRs=["10.0.0.0/8"])),
        ("api-gateway", behind(Hops=2), behind(Hops=2, CIDRs=["0.0.0.0/0", "::/0"])),
        ("jwt-provider", inline(PUBLIC_KEY, {"kty": "oct", "k": "c2VjcmV0"}), PUBLIC),
        ("jwt-provider", inline(PUBLIC_KEY | {"d": "c2VjcmV0"}), PUBLIC),
    ],
)
def test_only_a_new_write_of_the_exposed_form_is_refused(kind, exposed, safe):
    read_new_entry(kind, {"Name": "x"} | safe)
    read_entry(kind, {"Name": "x"} | exposed)
    with pytest.raises(Refused) as refusal:
        read_new_entry(kind, {"Name": "x"} | exposed)
    assert "c2VjcmV0" not in str(refusal.value)
