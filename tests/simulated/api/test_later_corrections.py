"""Commands and requests that Consul corrected after 1.8, against a server."""

import json
import sys
from functools import partial

import pytest
from structlog.testing import capture_logs
from support.simulated_acl import DEFAULT_DENY, MANAGED, ROOT
from support.simulated_cli import SimulatedCLI
from support.simulated_cluster import simulated

ID = "22222222-0000-0000-0000-000000000000"


@pytest.fixture
def command(monkeypatch, capfd):
    """Runs a line, whose first word is the program's name, and returns its output."""
    cli = SimulatedCLI(monkeypatch, capfd)

    async def run(cluster, line, *, code=0, token=ROOT):
        monkeypatch.setattr(sys, "argv", line.split())
        outcome = await cli(cluster, *line.split()[1:], token=token)
        assert outcome.code == code, outcome.text
        return outcome.text

    with capture_logs():  # or the agents' log would be in the output
        yield run


@simulated(1, **DEFAULT_DENY)
async def test_bootstrap_takes_the_secret_from_a_file(cluster, command, tmp_path):
    file = tmp_path / "secret"
    for content, code in (("\n", 1), ("no UUID", 1), (f"{ROOT}\n", 0)):
        file.write_text(content)
        await command(cluster, f"lictor acl bootstrap {file}", code=code, token="")
    assert await cluster.writes("s0", token=ROOT)


@simulated(1, **MANAGED)
async def test_the_token_flag_wins_over_the_environment(cluster, command, tmp_path, monkeypatch):
    weak, file = await cluster.create_token(""), tmp_path / "token"
    file.write_text(ROOT)
    monkeypatch.setenv("CONSUL_HTTP_TOKEN_FILE", str(file))
    for flags, code in (("", 0), (f"-token={weak}", 1), (f"-token={weak} -token-file={file}", 0)):
        await command(cluster, f"lictor kv put {flags} k v", code=code, token="")


@pytest.mark.parametrize("program", ["lictor", "consul"])
@simulated(1, **MANAGED)
async def test_a_token_update_removes_no_grant_unseen(cluster, command, program):
    run, update = partial(command, cluster), f"{program} acl token update -id={ID}"
    names = {'"p"', '"r"', '"a"', '"web"', '"builtin/dns"'}

    async def removed_by(flags):
        before = json.dumps(await cluster.manage("GET", f"/v1/acl/token/{ID}"))
        text = await run(f"{update} {flags}")
        after = json.dumps(await cluster.manage("GET", f"/v1/acl/token/{ID}"))
        removed = {it for it in names if it in before and it not in after}
        assert {it for it in names if it in text} == removed
        return removed

    await run("lictor acl policy create -name=p")
    await run("lictor acl role create -name=r -policy-name=p")
    await run(
        f"lictor acl token create -accessor={ID} -node-identity=a:dc1 -service-identity=web:dc1"
    )
    for flags in (
        "-append-policy-name=p",
        "-append-role-name=r -append-node-identity=b:dc1",
        "-append-templated-policy=builtin/dns",
        "-append-service-identity=web:dc2",
        "-description=new -name=new",
        "-merge-policies",
    ):
        assert not await removed_by(flags)
    token = await cluster.manage("GET", f"/v1/acl/token/{ID}")
    assert (token["Name"], token["ServiceIdentities"][0]["Datacenters"]) == ("new", ["dc1", "dc2"])
    await run(f"{update} -no-merge -append-role-name=r", code=1)
    replaced = {'"a"', '"web"'}
    assert await removed_by("-policy-name=p") == replaced
    assert not await removed_by("-service-identity=db")
    assert await removed_by("-no-merge") == names - replaced


@simulated(1, **MANAGED)
async def test_templated_policies_are_read_from_consuls_files(cluster, command, tmp_path):
    file = tmp_path / "policies"
    for content in (
        " ".join(f'TemplatedPolicy "builtin/node" {{ Name = "{name}" }}' for name in "ab"),
        '{"TemplatedPolicy": {"builtin/node": [{"Name": "a"}, {"Name": "b"}]}}',
    ):
        file.write_text(content)
        line = f"lictor acl token create -format=json -templated-policy-file={file}"
        granted = json.loads(await command(cluster, line))["TemplatedPolicies"]
        assert {each["TemplateVariables"]["Name"] for each in granted} == {"a", "b"}


@simulated(1, **MANAGED)
async def test_proxy_defaults_without_a_name_are_reported_as_global(cluster, command, tmp_path):
    (file := tmp_path / "entry.hcl").write_text('Kind = "proxy-defaults"')
    assert "proxy-defaults/global" in await command(cluster, f"lictor config write {file}")


@simulated(2, **MANAGED)
async def test_called_as_consul_commands_print_what_it_prints_today(cluster, command):
    run = partial(command, cluster)
    await run("lictor kv put a/b/c secret")
    assert await run("lictor kv get -keys a/") == "a/b/\n"
    assert await run("lictor kv get -keys -recurse a/") == "a/b/c\n"
    assert await run("consul kv get -keys -recurse a/") == "a/b/c\n"
    details = await run("consul kv get -keys -recurse -detailed a/")
    assert [word in details for word in ("a/b/c", "ModifyIndex", "secret")] == [True, True, False]

    reader = await cluster.create_token('acl = "read"')
    assert ROOT in await run("consul acl token list")
    assert ROOT not in await run("consul acl token list", token=reader)
    assert ROOT not in await run("lictor acl token list")

    _, *rows = map(str.split, (await run("consul operator raft list-peers")).splitlines())
    progress = {row[3]: row[6:] for row in rows}
    assert progress["leader"][1] == "-"
    assert int(progress["leader"][0]) == sum(map(int, progress["follower"][:2])) > 0
    assert ["dc1", "2"] in map(
        str.split, (await run("consul operator usage instances")).splitlines()
    )


@simulated(1, **MANAGED)
async def test_a_malformed_address_gets_a_warning(cluster, command):
    register = "lictor services register -name=a -address="
    for address in ("10.0.0.1:80", "db:80", "10..0.1", "1.2.3.4.5", ":::1"):
        assert address in await command(cluster, register + address)
    for address in ("10.0.0.1", "::1", "db.example"):
        assert address not in await command(cluster, register + address)


@simulated(1, **MANAGED)
async def test_ambiguous_writes_are_refused(cluster):
    send = partial(cluster.status, "s0", token=ROOT)
    for rules in (
        'key "a" { policy = "deny" policy = "write" }',
        'key "a" {\n  policy = "deny"\n  policy = "write"\n}\n',
        'key "a" { policy = "deny" Policy = "write" }',
        'acl = "deny" acl = "write"',
        '{"key": {"a": {"policy": "deny", "policy": "write"}}}',
        '{"acl": "deny", "acl": "write"}',
        '{"acl": "deny", "ACL": "write"}',
    ):
        assert await send("PUT", "/v1/acl/policy", {"Name": "a", "Rules": rules}) == 500, rules
    rules = 'key "a" { policy = "deny" } key "a" { policy = "write" } key "A" { policy = "read" }'
    assert await send("PUT", "/v1/acl/policy", {"Name": "a", "Rules": rules}) == 200

    path = "/v1/config/proxy-defaults"
    for kind in ("proxy-defaults", "mesh"):
        assert await send("PUT", "/v1/config", {"Kind": kind}) == 200
        assert await send("PUT", "/v1/config", {"Kind": kind, "Name": "web"}) == 500
    assert await send("DELETE", f"{path}/web", token="") == 403
    assert await send("DELETE", f"{path}/web") == await send("DELETE", f"{path}/") == 500
    await send("DELETE", "/v1/config/mesh/web")
    await send("PUT", "/v1/lictor/rollback/config/proxy-defaults/web?to=1&cas=0")
    assert await send("GET", f"{path}/global") == await send("GET", "/v1/config/mesh/mesh") == 200
    assert await send("DELETE", f"{path}/global") == 200
