"""``lictor acl translate-rules``, with what a Consul 1.8.7 makes of the same."""

import pytest
from support.mentions import Mentions

from lictor.registry.acl.legacy_rules import translated

OLD = r"""# This is a comment
/* block
   comment */
key "" {
  policy = "read"
}
key "foo/" { # trailing
  policy = "write" // why
  // inner
  x = 1 # one
  longer_name = "a\"b"

  sentinel { code = <<EOF
 a
EOF
  enforcementlevel = "soft" }
  # last
}

service "web" { policy = "write", intentions = "read" }
query_prefix "q" { policy = "deny" }
operator = "read"
keyring = "write" # w
list = ["a", "b"]
long = ["a",
 {b = 1}]
agent "a" {
} # end
"""

NEW = r"""# This is a comment
/* block
   comment */
key_prefix "" {
  policy = "read"
}

key_prefix "foo/" {
  # trailing
  policy = "write" // why

  // inner
  x           = 1      # one
  longer_name = "a\"b"

  sentinel {
    code = <<EOF
 a
EOF

    enforcementlevel = "soft"
  }

  # last
}

service_prefix "web" {
  policy = "write"

  intentions = "read"
}

query_prefix "q" {
  policy = "deny"
}

operator = "read"

keyring = "write" # w

list = ["a", "b"]

long = [
  "a",
  {
    b = 1
  },
]

agent_prefix "a" {} # end
"""


def test_rules_are_translated_and_laid_out(lictor, tmp_path):
    path = tmp_path / "old.hcl"
    path.write_text(OLD)
    assert lictor("acl", "translate-rules", f"@{path}").stdout == NEW
    assert translated(NEW) + "\n" == NEW


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ([], "TRANSLATE ... required"),
        (["@/nope"], "/nope ... no such file"),
        (
            ['key "'],
            "line 1, column 6 ... quote",
        ),
        (
            ["-token-secret", "-token-accessor", "x"],
            "-token-accessor ... -token-secret",
        ),
        (["-token-accessor", "x"], 'no token ... "x"'),
    ],
)
def test_untranslatable_rules_are_reported(lictor, agent, words, expected):
    agent.answers["GET /v1/acl/tokens"] = [[]]
    outcome = lictor("acl", "translate-rules", *words)
    assert (outcome.code, outcome.stderr) == (1, Mentions(expected))


def test_rules_may_be_those_of_a_token(lictor, agent):
    agent.answers["GET /v1/acl/tokens"] = [[{"AccessorID": "abc"}]]
    agent.answers["GET /v1/acl/token/abc"] = {"Rules": 'key "a" {}'}
    agent.answers["GET /v1/acl/token/self"] = {"Rules": 'key "b" {}'}
    assert lictor("acl", "translate-rules", "-token-accessor", "ab").stdout == 'key_prefix "a" {}\n'
    assert lictor("acl", "translate-rules", "-token-secret", "ab").stdout == 'key_prefix "b" {}\n'
    assert agent.headers["GET /v1/acl/token/self"]["X-Consul-Token"] == "abc"
