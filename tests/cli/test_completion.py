"""What the shell is offered for a partial command line."""

import pytest

from lictor.cli.completion import candidates


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("key", ["keygen", "keyring"]),
        ("peer", []),
        ("acl token cr", ["create"]),
        ("kv get -recurse -http-a", ["-http-addr"]),
        ("kv get ", []),
        ("kv unknown ", []),
        ("unknown -", []),
        ("run -- program -", []),
    ],
)
def test_commands_and_flags_are_completed(line, expected):
    assert candidates(line.split(" ")) == expected
