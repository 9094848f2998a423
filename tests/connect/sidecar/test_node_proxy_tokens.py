"""The files of ``-token-dir`` are read as ``-token-file`` is."""

import os

import pytest

from lictor.connect.proxycfg.agent_api import Credential
from lictor.connect.sidecar.node_proxy_tokens import ServiceToken


@pytest.fixture
def source(tmp_path):
    return ServiceToken(str(tmp_path), "web", lambda: Credential("own"))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_token_is_read_as_editors_save_it(tmp_path, source, encoding):
    assert source.credential().token == "own"
    (tmp_path / "web.token").write_bytes("secret\r\n".encode(encoding))
    assert source.credential().token == "secret"


def test_the_token_of_an_emptied_or_removed_file_stays_until_it_is_refused(tmp_path, source):
    path = tmp_path / "web.token"
    path.write_text("secret")
    assert source.credential().token == "secret"
    path.write_text("")
    source.refused()
    assert source.credential().token == "secret"
    assert source.error
    path.unlink()
    assert source.credential().token == "secret"
    source.refused()
    assert (source.credential().token, source.error) == ("own", None)


def test_a_fifo_is_reported_and_not_read(tmp_path, source):
    os.mkfifo(tmp_path / "web.token")
    assert source.credential().token == "own"
    assert source.error
