"""Which changes of the configuration files reach a running agent as new tokens."""

import os

from lictor.daemon.config_files import ConfigFiles
from lictor.daemon.host_env import load_on_host
from lictor.registry.config.secrets.tokens import with_tokens

EVERY_HOLDER = """
node_id = "11111111-2222-3333-4444-555555555555"
acl_agent_token = "SECRET-1"
acl { tokens { dns = "SECRET-2" } }
services { id = "w" name = "web" token = "SECRET-3"
  connect { sidecar_service { token = "SECRET-4" } } }
services { id = "v" name = "web" token = "SECRET-8" }
checks { id = "c" name = "disk" ttl = "1m" token = "SECRET-5" }
checks { id = "d" name = "disk" ttl = "1m" token = "SECRET-9" }
watches = [{ type = "nodes" args = ["a"] token = "SECRET-6" },
           { type = "nodes" args = ["a"] token = "SECRET-7" }]
"""


def test_every_token_is_followed_through_a_swapped_link(tmp_path):
    for name in ("old", "newer"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "a.hcl").write_text(EVERY_HOLDER.replace("SECRET", name))
    (link := tmp_path / "current").symlink_to("old")
    files, running = ConfigFiles([link]), load_on_host(paths=[link], dev=True).config
    link.unlink()
    link.symlink_to("newer")
    expected = load_on_host(paths=[link], dev=True).config
    assert with_tokens(running, files.changed_tokens()) == expected
    assert files.changed_tokens() == {}


def test_a_file_that_is_being_written_uncovers_no_overridden_token(tmp_path):
    (tmp_path / "a.hcl").write_text('acl_token = "overridden"')
    (secrets := tmp_path / "b.hcl").write_text('acl_token = "old"')
    files, text = ConfigFiles([tmp_path]), 'acl_token = "new"'
    for length in range(len(text)):
        secrets.write_text(text[:length])
        assert files.changed_tokens() == {}
    secrets.write_text(text)
    assert list(files.changed_tokens().values()) == ["new"]


def test_a_fragment_overrides_the_files_and_a_pipe_is_left_unread(tmp_path):
    os.mkfifo(pipe := tmp_path / "pipe.hcl")
    files = ConfigFiles([tmp_path, pipe], ['acl_token = "flag"'])
    (tmp_path / "a.hcl").write_text('acl_token = "file"')
    assert files.changed_tokens() == {}
