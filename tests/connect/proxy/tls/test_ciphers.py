"""The cheaper cipher comes first, and none is added or lost."""

import _ssl
import ssl

import pytest
from support.mesh.worker import WorkerHarness

from lictor.connect.proxy.tls.ciphers import FIRST, prefer_aes_128


@pytest.mark.skipif(not hasattr(_ssl, "__file__"), reason="OpenSSL is hidden in this Python")
def test_a_sidecar_agrees_on_aes_128():
    assert WorkerHarness().web().tls.cipher()[0] == FIRST


def test_the_allowed_suites_do_not_change():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    before = sorted(each["name"] for each in context.get_ciphers())
    prefer_aes_128(context)
    assert sorted(each["name"] for each in context.get_ciphers()) == before
