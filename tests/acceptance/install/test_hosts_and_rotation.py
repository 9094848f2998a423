"""The commands of the guides on hosts and on rotation work in a cluster from ``lictor init``.

A development agent cannot run them, so the pages have them in ``text`` and ``sh`` blocks.
"""

import pytest
from support.hosts import NOBODY, hosts
from support.markdown import ROOT, blocks, commands, matches
from support.polling import attempts

pytestmark = [
    pytest.mark.slow,
    pytest.mark.needs_iproute2,
    pytest.mark.needs_jq,
    pytest.mark.needs_root,
]

HOSTS = ROOT / "docs/guides/hosts.md"
ROTATION = ROOT / "docs/guides/rotation.md"


def text_commands(page, directory):
    """The commands of the ``text`` blocks, which have the form of console blocks."""
    copy = directory / page.name
    copy.write_text("".join(f"```console\n{text}```\n" for _, text in blocks(page, "text")))
    return list(commands(copy))


def run(shell, *documented):
    for command in documented:
        output = shell.check(command.text)
        assert matches(output, command.output), f"$ {command.text}\n{output}"


def start_server(shell):
    shell.check("lictor init c -server s1=10.0.0.1")
    shell.check("tar -cf - -C c/s1 . | ssh s1 'mkdir agent && tar -xf - -C agent'")
    shell.check("ssh s1 'nohup lictor agent -config-dir agent >> lictor.log 2>&1 &'")
    shell.check("lictor init -finish c -timeout 2m && . c/operator.env")


def enroll(shell, name):
    """Start the agent as the guide does without systemd, but with its data in the home folder."""
    (block,) = (text for _, text in blocks(HOSTS, "sh") if "lictor agent" in text)
    agent = block.splitlines()[-1].split("#")[0].replace("/var/lib/lictor", "data")
    shell.check(f"ssh {name} 'cat > invitation' < invitation")
    shell.check(f"ssh {name} 'nohup {agent} >> lictor.log 2>&1 &'")


def is_valid(shell, file):
    code, output = shell.run(f"lictor acl token read -self -token-file={file}")
    assert code == 0 or "403" in output, output
    return code == 0


def test_a_host_is_added_follows_every_rotation_and_is_removed(tmp_path):
    invite, listing, *group, remove = text_commands(HOSTS, tmp_path)
    *rotations, management = text_commands(ROTATION, tmp_path)
    ((_, rotate_token),) = blocks(ROTATION, "sh")
    with hosts({"s1": "10.0.0.1", "db-1": "10.0.0.5"}) as shell:
        start_server(shell)
        run(shell, invite)
        enroll(shell, "db-1")
        for _ in attempts("both hosts to be alive and current", seconds=120, interval=2):
            if matches(shell.check(listing.text), listing.output):
                break
        run(shell, *group, *rotations, remove)
        assert "db-1" not in shell.check(listing.text)

        # The shell is root's, and `lictor` runs as another user, who must own the tokens' files.
        create = "lictor acl token create -service-identity=web -format=json | jq -r .SecretID"
        shell.check(f"{create} | tee web.token > old-web.token")
        shell.check("printenv CONSUL_HTTP_TOKEN | tee management.token > old-management.token")
        shell.check(f"(\n{rotate_token})")
        shell.check(f"chown {NOBODY}:{NOBODY} *.token")
        run(shell, management)
        for file in ("web.token", "management.token"):
            assert (is_valid(shell, f"old-{file}"), is_valid(shell, file)) == (False, True)
