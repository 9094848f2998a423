"""Secrets in files of their own: at a start, at a reload, and while the agent runs."""

import os
import traceback
from pathlib import Path

import pytest
from structlog.testing import capture_logs
from support.mentions import Mentions

from lictor.cli.api.service_files import read_definitions
from lictor.daemon.config_files import ConfigFiles
from lictor.daemon.host_env import load_on_host
from lictor.daemon.preflight import check_settings
from lictor.process.errors import Failure
from lictor.registry.config import InvalidConfig, debug_config
from lictor.registry.config.secrets.tokens import with_tokens

KEY = "hunter2+hunter2/hunter2+hunter2A"
NODE = 'node_id = "11111111-2222-3333-4444-555555555555" file_relative_paths = true\n'
EVERY_TOKEN = """
acl { tokens { default@ agent@ agent_recovery@ replication@ dns@
  config_file_service_registration@ } }
service { name = "web" port = 80 token@ connect { sidecar_service { token@ } } }
check { name = "disk" ttl = "1m" token@ }
watches = [{ type = "nodes" args = ["a"] Token@ }]
"""
EVERY_SECRET = f"encrypt@ {EVERY_TOKEN.replace('dns@', 'dns@ initial_management@')}"
VAULT = """connect { ca_provider = "vault" ca_config {
  address = "http://v" root_pki_path = "a" intermediate_pki_path = "b" token@ } }"""


def load(folder, text):
    (folder / "a.hcl").write_text(NODE + text.replace("@", '_file = "secret"'))
    return reloaded(folder)


def reloaded(folder):
    config = load_on_host(paths=[folder / "a.hcl"], dev=True).config
    check_settings(config)
    return config


@pytest.mark.parametrize(
    "content",
    [
        KEY.encode(),
        f" {KEY} \n\n".encode(),
        *(f"{KEY}\r\n".encode(codec) for codec in ("utf-8", "utf-8-sig", "utf-16", "utf-16-le")),
    ],
)
def test_a_file_gives_the_same_as_the_value_and_is_not_shown(tmp_path, content):
    (tmp_path / "secret").write_bytes(content)
    inline = load(tmp_path, EVERY_SECRET.replace("@", f' = "{KEY}"'))
    config = load(tmp_path, EVERY_SECRET)
    for name in ("encrypt", "services", "checks"):
        assert getattr(config, name) == getattr(inline, name)
    assert config.watches == ({"type": "nodes", "args": ["a"], "token": KEY},)
    assert (config.acl.tokens.initial_management, config.acl.tokens.dns) == (KEY, KEY)
    assert "hunter2" not in str(debug_config(config))


def test_the_token_of_vault_stays_out_of_the_configuration(tmp_path):
    (tmp_path / "secret").write_text(KEY)
    ca_config = load(tmp_path, VAULT).connect.ca_config
    assert ca_config["token_file"] == str(tmp_path / "secret")
    assert KEY not in str(ca_config)


@pytest.mark.parametrize("text", ["encrypt@", "acl { tokens { agent@ } }", VAULT])
@pytest.mark.parametrize(
    ("make", "cause"),
    [
        (lambda _: None, "no such file"),
        (lambda path: path.write_text(" \n"), "empty"),
        (lambda path: path.write_text(f"{KEY}\n{KEY}"), "one line"),
        (lambda path: path.write_text(KEY * 40_000), "larger"),
        (lambda path: path.write_bytes(b"hunter2\xe9"), "UTF-8"),
        (Path.mkdir, "regular file"),  # as Docker makes of a missing file
        (os.mkfifo, "regular file"),
    ],
)
def test_an_unusable_file_is_named_and_not_quoted(tmp_path, text, make, cause):
    make(tmp_path / "secret")
    with pytest.raises(InvalidConfig, match=f"_file: .*{cause}") as caught:
        load(tmp_path, text)
    assert str(caught.value) == Mentions(str(tmp_path / "secret"))
    assert "hunter2" not in "".join(traceback.format_exception(caught.value))


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        (f'encrypt@ encrypt = "{KEY}"', "both"),
        (f'acl {{ tokens {{ default@ }} }} acl_token = "{KEY}"', "both"),
        (f'watches = [{{ token@ TOKEN = "{KEY}" }}]', "both"),
        (VAULT.replace("token@", f'token@ token = "{KEY}"'), "both"),
        ("watches = [{ token_file = 1 }]", "string"),
        ("encrypt@", "secret is not valid base64"),
        (f'encrypt_file = "{KEY}hunter2hunt="', "not the secret"),
        (VAULT.replace("@", '_file = "hvs.hunter2hunter2hunter2"'), "not the secret"),
    ],
)
def test_a_wrong_setting_is_refused_without_the_secret(tmp_path, text, cause):
    (tmp_path / "secret").write_text("hunter2!")
    with pytest.raises(InvalidConfig, match=cause) as caught:
        load(tmp_path, text)
    assert "hunter2" not in str(caught.value)


def test_a_command_that_registers_services_does_not_drop_a_token_file(tmp_path):
    (tmp_path / "a.hcl").write_text('service { name = "web" token_file = "/secret" }')
    with pytest.raises(Failure, match="token_file"):
        read_definitions([str(tmp_path)])


def test_a_replaced_token_is_followed_and_an_unusable_file_keeps_the_last(tmp_path):
    (secret := tmp_path / "secret").write_text("old")
    running, files = load(tmp_path, EVERY_TOKEN), ConfigFiles([tmp_path])
    with capture_logs() as logs:
        for spoil in (lambda: secret.write_text(""), secret.unlink):
            spoil()
            assert files.changed_tokens() == files.changed_tokens() == {}
    assert len(logs) == 2
    secret.write_text("newer\n")
    assert with_tokens(running, files.changed_tokens()) == reloaded(tmp_path) != running
    assert files.changed_tokens() == {}


def test_a_token_moves_to_a_file_that_comes_later(tmp_path):
    (settings := tmp_path / "a.hcl").write_text('acl_token = "old"')
    files = ConfigFiles([tmp_path])
    settings.write_text(f'acl {{ tokens {{ default_file = "{tmp_path}/secret" }} }}')
    assert files.changed_tokens() == {}
    (tmp_path / "secret").write_text("new")
    assert list(files.changed_tokens().values()) == ["new"]
