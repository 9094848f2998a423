"""Clusters from ``lictor init`` on hosts in network namespaces, run by a user who is not root."""

import json
import re
import shlex

import pytest
from support.hosts import NOBODY, hosts
from support.markdown import ROOT, blocks, commands, matches
from support.polling import attempts
from support.processes import consul_binary

from lictor.cli.commands.init.problems import Cause

pytestmark = [pytest.mark.slow, pytest.mark.needs_iproute2, pytest.mark.needs_root]

TUTORIAL = ROOT / "docs/tutorials/init.md"
ADDRESSES = {"s1": "10.0.0.1", "s2": "10.0.0.2", "s3": "10.0.0.3", "app": "10.0.0.4"}
CLEAN = "...\n... ok"


def until(shell, text, expected):
    """Repeat a command that only reads, until it succeeds with the expected output."""
    output = ""
    try:
        for _ in attempts(text, seconds=60, interval=0.3):
            code, output = shell.run(text)
            if code == 0 and matches(output, expected):
                return
    except TimeoutError as error:
        error.add_note(output)
        raise


def start(shell, *names):
    for name in names:
        shell.check(f"lictor agent -config-dir c/{name} >> {name}.log 2>&1 &")


def test_the_tutorial_has_at_most_five_different_commands_until_the_doctor_is_clean():
    text = "\n".join(command.text for command in commands(TUTORIAL))
    text = text[: text.rindex("lictor doctor")]
    used = set(re.findall(r"(?<![\w/:])(?<!-dir )lictor ([a-z]+(?: -finish| token \w+)?)", text))
    assert {"init", "init -finish", "agent", "doctor"} <= used
    assert len(used) <= 5


@pytest.mark.needs_dig
@pytest.mark.needs_curl
def test_the_production_tutorial_works_word_for_word():
    with hosts(ADDRESSES | {"db": "10.0.0.5"}) as shell:
        shell.check("ssh app mkdir lictor")  # a checkout
        for command in commands(TUTORIAL):
            if re.search(r"\b(dig|curl|doctor|host list)\b", command.text):
                until(shell, command.text, command.output)
            else:
                output = shell.check(command.text)
                assert matches(output, command.output), f"$ {command.text}\n{output}"
        for name in ADDRESSES:
            assert (shell.root / name / "lictor-agent/data/node-id").stat().st_uid == NOBODY
            assert (shell.root / name / "lictor.log").read_text().count("dns listener started") == 2
        until(shell, "! ssh db curl -s 127.0.0.1:8500/v1/status/leader", "")  # it has stopped
        assert "Host db" not in shell.check("lictor acl token list")
        copied = shell.check("ssh app ls -A lictor lictor-agent")
        assert shell.check("copy app; ssh app ls -A lictor lictor-agent") == copied
        assert not any((shell.root / "app/lictor").iterdir())
        management = shell.check("printenv CONSUL_HTTP_TOKEN").strip()
        assert shell.run(f"ssh app grep -r {management} .") == (1, "")
        for port in (8500, 8502, 8600):  # 7: the connection was refused
            assert shell.run(f"curl -s http://10.0.0.4:{port}/")[0] == 7
        assert shell.check("ssh app curl -s 127.0.0.1:8500/v1/catalog/services").strip() == "{}"
        status = "curl -s --cacert cluster/ca.pem -o /dev/null -w '%{http_code}'"
        assert shell.check(f"{status} https://10.0.0.1:8501/ui/") == "200"
        assert "403" in shell.run("lictor kv put -token-file cluster/metrics.token a 1")[1]


def test_finish_continues_where_it_stopped_and_repeats_nothing():
    with hosts({}) as shell:
        shell.check("lictor init c -server s1=127.0.0.1 -client a=127.0.0.2 -client b=127.0.0.3")
        code, output = shell.run("lictor init -finish c -timeout 100ms")
        assert (code, "127.0.0.1:8501" in output) == (1, True)
        start(shell, "s1", "a")
        shell.check(". c/operator.env; cp -p c/init.json unfinished.json")
        until(shell, "lictor members", "...127.0.0.2:8301...")
        code, output = shell.run("lictor init -finish c -timeout 2s")
        assert (code, "127.0.0.3:8501" in output, "127.0.0.2" in output) == (1, True, False), output
        tokens = shell.check("lictor acl token list")
        start(shell, "b")
        shell.check("cp -p unfinished.json c/init.json")  # as if it had recorded nothing
        shell.check("lictor init c -finish")
        assert shell.check("lictor acl token list") == tokens
        assert "b " in shell.check("lictor catalog nodes")
        shell.check("lictor doctor")
        revoked = json.loads((shell.home / "c/init.json").read_text())["metrics"]["accessor"]
        shell.check(f"lictor acl token delete -id {revoked}; cp c/metrics.token revoked.token")
        code, output = shell.run("lictor init -finish c")
        assert (code, revoked in output) == (1, True)
        shell.check("lictor init -finish c -recreate-tokens")
        assert revoked not in shell.check("lictor acl token list")
        assert shell.run("lictor acl token read -self -token-file revoked.token")[0] == 1
        shell.check("lictor acl token read -self -token-file c/metrics.token")
        leave = re.search(r"lictor leave .*", shell.check("lictor init c -remove b"))[0]
        shell.check(f"{leave} && lictor init -finish c")
        tokens = shell.check("lictor acl token list")
        assert ("of a " in tokens, "of b " in tokens, "Agent b " in tokens) == (True, False, False)
        assert (shell.home / "c/b/data/node-id").exists()


def test_revoked_tokens_stay_revoked_and_one_step_replaces_the_management_token():
    def is_valid(secret):
        code, output = shell.run(f'lictor acl token read -self -token "{secret}"')
        assert code == 0 or "403" in output
        return code == 0

    with hosts({}) as shell:
        shell.check("lictor init c -server s1=127.0.0.1")
        start(shell, "s1")
        shell.check("lictor init -finish c && . c/operator.env")
        first = shell.check("printenv CONSUL_HTTP_TOKEN").strip()
        assert is_valid(first)
        shell.check("lictor snapshot save old.snap && cp c/s1/secrets.hcl on-host")
        rotate = "lictor init -finish c -rotate-management-token && . c/operator.env"
        shell.check(rotate)
        assert "Kept" not in shell.check("lictor init c")
        stored = json.loads((shell.home / "c/init.json").read_text())
        create = "lictor acl token create -policy-name global-management"
        shell.check(f"CONSUL_HTTP_TOKEN=$({create} | sed -n 's/^SecretID: *//p')")
        revoked = [stored["management"], stored["metrics"]]
        for token in revoked:
            shell.check(f"lictor acl token delete -id {token['accessor']}")
        shell.close()
        shell.check("cp on-host c/s1/secrets.hcl")
        start(shell, "s1")
        code, output = shell.run("lictor init -finish c")
        assert (code, stored["metrics"]["accessor"] in output) == (1, True), output
        assert not any(map(is_valid, [first, *(token["secret"] for token in revoked)]))
        assert (shell.home / "s1.log").read_text().count("dns listener started") == 2
        report = shell.check("lictor snapshot restore -dry-run old.snap")
        assert stored["metrics"]["accessor"] in report
        shell.check("lictor snapshot restore old.snap")
        assert (is_valid(first), is_valid("$CONSUL_HTTP_TOKEN")) == (False, True)
        assert not is_valid(stored["metrics"]["secret"])
        shell.check("lictor snapshot restore -revive-tokens old.snap")
        assert (is_valid(first), is_valid(stored["metrics"]["secret"])) == (False, True)
        shell.check(rotate)
        assert (is_valid(first), is_valid("$CONSUL_HTTP_TOKEN")) == (False, True)


def test_finish_follows_rotations_that_were_made_by_hand_or_interrupted():
    def clone(old):
        new = json.loads(shell.check(f"lictor acl token clone -id {old['accessor']} -format json"))
        return {"accessor": new["AccessorID"], "secret": new["SecretID"]}

    with hosts({}) as shell:
        shell.check("lictor init c -server s1=127.0.0.1")
        start(shell, "s1")
        shell.check("lictor init -finish c && . c/operator.env")
        path = shell.home / "c/init.json"
        stored = json.loads(path.read_text())
        old = stored["hosts"][0]["agent"]
        new = clone(old)
        shell.check(f"lictor acl token delete -id {old['accessor']}")
        shell.check(f"sed -i s/{old['secret']}/{new['secret']}/ c/s1/secrets.hcl")
        shell.check("lictor init -finish c -recreate-tokens")
        assert old["accessor"] not in shell.check("lictor acl token list")
        stored = json.loads(path.read_text())
        assert stored["hosts"][0]["agent"] == new
        own = json.loads(shell.check("lictor acl token read -self -format json"))
        stored["next_management"] = following = clone({"accessor": own["AccessorID"]})
        shell.check(f"lictor acl token delete -token {following['secret']} -id {own['AccessorID']}")
        path.write_text(json.dumps(stored))
        assert "interrupted" in shell.check("lictor init -finish c")
        shell.check("lictor init -finish c -rotate-management-token")
        assert following["secret"] in (shell.home / "c/operator.env").read_text()


def test_finish_names_the_tokens_that_a_restore_lost_and_creates_them_on_request():
    with hosts({}) as shell:
        shell.check("lictor init c -server s1=127.0.0.1 && mv c/ca-key.pem .")  # stays unmanaged
        start(shell, "s1")
        shell.check("lictor init -finish c && . c/operator.env && lictor snapshot save old.snap")
        shell.check("mv ca-key.pem c && lictor init c -client app=127.0.0.2")
        start(shell, "app")
        shell.check("lictor init -finish c && lictor snapshot restore old.snap")
        code, output = shell.run("lictor init -finish c")
        assert (code, "Agent app" in output, "DNS of app" in output) == (1, True, True)
        assert "app" not in shell.check("lictor acl token list")
        assert "app is ready" in shell.check("lictor init -finish c -recreate-tokens")
        until(shell, "lictor catalog nodes", "...app ...")
        served = "openssl s_client -connect 127.0.0.1:8501 2>&1 | openssl x509"
        shell.check("lictor init c -renew && lictor reload")
        until(shell, served, (shell.home / "c/s1/tls/cert.pem").read_text())
        assert shell.run("lictor host list")[0] == 1  # only a new cluster is adopted unasked
        shell.check("cp -a c renamed && sed -i s/s1/s9/ renamed/init.json")
        code, output = shell.run("lictor host adopt renamed")
        assert (code, "s1: " in output) == (1, True), output  # it would be locked out
        shell.check("cp c/ca.pem . && lictor host adopt -lost-ca-key -ca-file=ca.pem")
        until(shell, "lictor host list | grep -c current", "2")
        code, output = shell.run("lictor operator rotate agent-ca -timeout=5s")
        assert (code, "-ca-file" in output) == (1, True), output  # it would lock itself out
        shell.check("lictor host ca > new.pem && lictor operator rotate agent-ca -ca-file=new.pem")


def test_an_old_copy_brings_back_no_host_also_on_rebuilt_servers():
    with hosts({}) as shell:
        shell.check("lictor init c -server s1=127.0.0.1")
        start(shell, "s1")
        shell.check("lictor init -finish c && . c/operator.env")
        shell.check("lictor init c -client app=127.0.0.2 && cp -p c/init.json old.json")
        start(shell, "app")
        shell.check("lictor init -finish c")
        assert "app" in shell.check("lictor host list")
        shell.check("lictor init c -remove app && lictor init -finish c")
        shell.check("lictor snapshot save backup.snap")
        shell.close()
        shell.check("rm -r c/s1/data && cp -p old.json c/init.json")
        start(shell, "s1")
        until(shell, "lictor acl token list", "...")
        shell.check("lictor snapshot restore backup.snap")
        shell.check("lictor init -finish c -recreate-tokens")
        assert "app" not in shell.check("lictor host list && lictor acl token list")


def test_finish_before_the_restore_brings_back_hosts_with_a_rotated_gossip_key():
    with hosts({}) as shell:
        shell.check("lictor init c -server s1=127.0.0.1 -client app=127.0.0.2")
        start(shell, "app")
        shell.check("lictor agent -config-dir c/s1 &> s1.log & server=$!")
        shell.check("lictor init -finish c && . c/operator.env")
        shell.check("lictor host invite -name=db > invitation")
        shell.check("lictor agent -enroll-file=invitation -data-dir=db -bind=127.0.0.3 &> db.log &")
        until(shell, "lictor host list | grep -c 'alive.*current'", "3")
        shell.check("lictor operator rotate gossip-key && lictor snapshot save backup.snap")
        shell.check("kill -9 $server && mv c/s1/data lost")
        start(shell, "s1")
        shell.check("lictor init -finish c")
        shell.check("lictor snapshot restore backup.snap")
        until(shell, "lictor host list | grep -c 'alive.*current'", "3")
        shell.check("lictor init -finish c")


@pytest.mark.release
def test_finish_tells_the_causes_apart():
    def fails(directory, *expected):
        text = f"! lictor init -finish {directory} -timeout 2s"
        until(shell, text, "...".join(["", *(each.rstrip(".") for each in expected), ""]))

    with hosts({}) as shell:
        servers = "-server s1=127.0.0.1 -server s2=127.0.0.2 -server s3=127.0.0.3"
        shell.check(f"lictor init c {servers} -client a=127.0.0.4 -client b=127.0.0.5")
        shell.check(f"lictor init other {servers}")
        shell.check("""echo "encrypt = \\"$(lictor keygen)\\"" > c/a/z.hcl""")
        shell.check("""echo 'service { name = "no-token" }' > c/b/z.hcl""")
        start(shell, "s1", "s2")
        fails("c", "s2: it runs", "all 3 servers", "Missing: s3", f"s3: {Cause.DOWN.value}")
        fails("other", f"s1, s2: {Cause.CERTIFICATE.value}")
        start(shell, "s3", "a", "b")
        for _ in range(2):
            fails(
                "c", "finished: a, b\n", f"a: {Cause.NOT_JOINED.value}", f"b: {Cause.DOCTOR.value}"
            )
        shell.check("cp c/ca.pem other")
        fails("other", f"s1, s2, s3: {Cause.DENIED.value}")


@pytest.mark.release
@pytest.mark.needs_consul
def test_a_cluster_on_one_machine_grows_renews_and_is_rebuilt():
    with hosts({}) as shell:
        ((_, steps),) = blocks(TUTORIAL, "sh")
        shell.check(f"set -e\n{steps}set +e\nln -s local c")
        assert shell.check(f"{shlex.quote(str(consul_binary()))} members").count("alive") == 4
        shell.check("lictor init c -server s4=127.0.0.5 -server s5=127.0.0.6")
        shell.check("lictor init c -datacenter dc2 -server t1=127.0.1.1 -client d1=127.0.1.2")
        start(shell, "s4", "s5", "t1", "d1")
        shell.check("lictor init -finish c -timeout 60s")
        until(shell, "lictor operator raft list-peers | grep -c true", "5")
        until(shell, "lictor doctor", CLEAN)
        until(shell, "lictor doctor -datacenter dc2", "...")
        shell.check("lictor init c -renew && lictor reload")
        until(shell, "lictor host list | grep -c current", "8")
        shell.close()
        shell.check("rm -r c/*/data")
        start(shell, "s1", "s2", "s3", "s4", "s5", "app", "t1", "d1")
        shell.check("lictor init -finish c -timeout 90s")
        until(shell, "lictor doctor", CLEAN)


@pytest.mark.release
@pytest.mark.needs_ipv6
def test_a_cluster_with_ipv6_addresses():
    with hosts({"s1": "fd00::1", "app": "fd00::2"}) as shell:
        shell.check("lictor init c -server s1=fd00::1 -client 'app=[fd00::2]'")
        for name in ("s1", "app"):
            shell.check(f"scp -r c/{name} {name}:c")
            shell.check(f"ssh {name} 'lictor agent -config-dir c > agent.log 2>&1 &'")
        shell.check("lictor init -finish c && . c/operator.env && lictor doctor")
        until(shell, "ssh app dig @127.0.0.1 -p 8600 +short s1.node.consul AAAA", "fd00::1")
