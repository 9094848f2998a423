"""A write that TLS refuses was not applied.

In TLS 1.3 the client sends its request before it learns that its certificate is not accepted.
"""

import pytest
import trustme
from support.clients import KINDS
from support.processes import free_port
from support.soak import sample

from lictor.client import Unreachable
from lictor.testing import background_agent


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    folder, ca, port = tmp_path_factory.mktemp("tls"), trustme.CA(), free_port()
    ca.cert_pem.write_to_path(folder / "ca")
    for name, issuer in (("agent", ca), ("untrusted", trustme.CA())):
        issuer.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(folder / name)
    files = {"ca_file": folder / "ca", "cert_file": folder / "agent", "key_file": folder / "agent"}
    with background_agent({**files, "ports.https": port, "verify_incoming_https": True}):
        yield f"https://127.0.0.1:{port}", folder


@pytest.mark.parametrize("connect", sample(KINDS, 2), indirect=True)  # asyncio races the alert
@pytest.mark.parametrize("options", [(), ("client_cert", "client_key")])
def test_the_outcome_is_known(secured, connect, options):
    url, folder = secured
    c = connect(url, ca_file=folder / "ca", **dict.fromkeys(options, folder / "untrusted"))
    with pytest.raises(Unreachable, match="client certificate"):
        c.kv.put("a", "1")
