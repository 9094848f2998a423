"""The files of ``-token-dir`` are read as ``-token-file`` is."""

import pytest

from lictor.cli.daemon.node_proxy import _token_in


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_token_is_read_as_editors_save_it(tmp_path, encoding):
    (tmp_path / "web.token").write_bytes("secret\r\n".encode(encoding))
    assert _token_in(tmp_path / "web.token") == "secret"
