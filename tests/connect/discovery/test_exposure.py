"""The warnings for settings that admit more than they seem to."""

import base64

import pytest
from support.jwt_issuer import Issuer

from lictor.connect.discovery.exposure import exposures
from lictor.registry.config_entries.validation import read_entry

SECRET = base64.b64encode(b'{"keys": [{"kty": "oct", "k": "c2VjcmV0"}]}').decode()


def behind(**proxies):
    return {"Listeners": [{"Port": 80, "Protocol": "http", "TrustedProxies": proxies}]}


@pytest.mark.parametrize(
    ("kind", "exposed", "safe"),
    [
        ("api-gateway", behind(Hops=1), behind(Hops=1, CIDRs=["10.0.0.0/8"])),
        (
            "jwt-provider",
            {"JSONWebKeySet": {"Local": {"JWKS": SECRET}}},
            {"JSONWebKeySet": Issuer().entry()["JSONWebKeySet"]},
        ),
    ],
)
def test_only_the_exposed_form_gets_a_warning(kind, exposed, safe):
    entries = (read_entry(kind, {"Name": "x"} | each) for each in (exposed, safe))
    assert [len(list(exposures(each))) for each in entries] == [1, 0]
