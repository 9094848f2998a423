"""Text on standard input is read however a shell encodes it. Raw values keep their bytes."""

import io
import re

import click
import pytest

from lictor.cli.commands import exec as remote_exec
from lictor.cli.commands.install.enrollment import find_invitation
from lictor.cli.main import COMMANDS, load
from lictor.registry.hosts import invitation_text
from lictor.registry.hosts.invitation_text import InvitationText

ENCODINGS = ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"]
ID = "5f1c0e7a-9b3d-2c48-5f1c-0e7a9b3d2c48"
INVITATION = InvitationText(id="5f1c0e7a9b3d2c48", secret="s", servers=("a:1",), root_keys=(b"k",))
INVITED = f'Voilà: "{invitation_text.encode(INVITATION)}"\n'
ENTRY = 'Kind = "service-defaults"\nName = "a"\nMeta { room = "café" }\n'
RULES = 'key "café" { policy = "read" }'
INTENTIONS = 'Kind = "service-intentions"\nName = "a"\nSources = [{Name = "b", Action = "deny"}]\n'

TEXT = {
    "acl auth-method create": ("-name=m -type=jwt -config=-", '{"BoundIssuer": "café"}\n'),
    "acl auth-method update": ("-name=m -config=-", '{"BoundIssuer": "café"}\n'),
    "acl bootstrap": ("-", f"{ID}\n"),
    "acl policy create": ("-name=p -rules=-", RULES),
    "acl policy update": (f"-id={ID} -rules=-", RULES),
    "apply": ("-", ENTRY),
    "audit verify": ("-", '{"End":{"First":0,"Last":0,"Hash":""}}\n'),
    "config write": ("-", ENTRY),
    "connect ca set-config": ("-config-file=-", '{"Provider": "consul"}\n'),
    "host withdraw": ("-", INVITED),
    "intention create": ("-file -", '{"SourceName": "a", "DestinationName": "b"}\n'),
    "intention plan": ("-", INTENTIONS),
    "kv import": ("-", '[{"key": "café", "value": "MQ=="}]\n'),
    "operator federation join": ("-dry-run -primary-token-file=-", f"{ID}\n"),
    "plan": ("-", ENTRY),
}
"""By command, the words that make it read its standard input, and a text for it."""
TESTED_SINGLY = {"exec", "install", "kv put"}
PASS_IT_TO_A_CHILD = {"lock", "watch"}


def help_texts(path, command):
    if isinstance(command, click.Group):
        for name, child in command.commands.items():
            yield from help_texts(f"{path} {name}", child)
    else:
        yield path, command.get_help(click.Context(command))


@pytest.fixture
def pipe(monkeypatch):
    return lambda content: monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(content)))


def test_every_command_that_offers_standard_input_has_a_case():
    texts = {path: text for name in COMMANDS for path, text in help_texts(name, load(name))}
    offering = {path for path in texts if re.search(r"stdin|standard\s+input", texts[path])}
    assert TESTED_SINGLY <= offering <= TEXT.keys() | TESTED_SINGLY | PASS_IT_TO_A_CHILD


@pytest.mark.parametrize("command", TEXT)
def test_every_unicode_encoding_gives_the_same_result(lictor, agent, pipe, command):
    agent.answers |= {
        "GET /v1/acl/auth-method/m": {"Name": "m", "Type": "jwt"},
        f"GET /v1/acl/policy/{ID}": {"ID": ID, "Name": "p"},
    }
    words, text = TEXT[command]

    def result(content):
        agent.bodies.clear()
        pipe(content)
        return lictor(*command.split(), *words.split()), dict(agent.bodies)

    expected = result(text.encode())
    assert result(b"?") != expected, "the result must depend on the input"
    for encoding in ENCODINGS:
        assert result(text.replace("\n", "\r\n").encode(encoding)) == expected, encoding


@pytest.mark.parametrize("encoding", [*ENCODINGS, "cp1252"])
def test_an_invitation_is_read_as_from_a_file(pipe, tmp_path, encoding):
    content = INVITED.replace("\n", "\r\n").encode(encoding)
    (tmp_path / "invitation").write_bytes(content)
    pipe(content)
    from_file = find_invitation(str(tmp_path / "invitation"), None)
    assert find_invitation("-", None) == from_file == INVITATION


@pytest.mark.parametrize("encoding", ENCODINGS)
@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
def test_a_script_reaches_the_shell_in_utf_8_with_line_feeds(pipe, encoding, line_end):
    script = "#!/bin/sh\necho café\n"
    pipe(script.replace("\n", line_end).encode(encoding))
    assert remote_exec._job(("-",), shell=True, wait=1).script == script.encode()


def test_a_script_keeps_its_payload_and_its_carriage_returns(pipe):
    script = b"sed 's/\r//' | tar xz\nexit\n\x1f\x8b\x00\r\n\xff"
    pipe(script)
    assert remote_exec._job(("-",), shell=True, wait=1).script == script


@pytest.mark.parametrize("encoding", [*ENCODINGS, "cp1252"])
def test_a_value_keeps_its_bytes(lictor, agent, pipe, encoding):
    agent.answers["PUT /v1/kv/a"] = True
    pipe(value := "café\r\n".encode(encoding))
    assert lictor("kv", "put", "a", "-").code == 0
    assert agent.bodies["PUT /v1/kv/a"] == value
