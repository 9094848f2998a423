"""``lictor plan`` and ``apply`` with ACL policies and roles."""

import json

import pytest
from support import markdown, simulated_acl
from support.polling import eventually
from support.simulated_acl import READER, ROOT, WRITER, grant, with_acls
from support.simulated_cli import SimulatedCLI

READ = 'key_prefix "shop/" { policy = "read" }'
KEYS = 'key_prefix "" { policy = "write" }'


@pytest.fixture
def lictor(monkeypatch, capfd):
    run = SimulatedCLI(monkeypatch, capfd)
    return lambda *arguments, **options: run(*arguments, **{"token": ROOT} | options)


def policy(name, rules=READ, **fields):
    return {"Kind": "acl-policy", "Name": name, "Rules": rules, **fields}


def role(name, *policies, **fields):
    return {"Kind": "acl-role", "Name": name, "Policies": policies, **fields}


def write(folder, *items, value="1"):
    (folder / "kv").mkdir(parents=True, exist_ok=True)
    (folder / "kv" / folder.name).write_text(value)
    (folder / ".lictor.hcl").write_text(f'name = "{folder.name}"')
    (folder / "items.json").write_text(json.dumps(items))
    return folder


def state(cluster):
    return cluster.agents["s0"].server.machine.state


def stored(cluster):
    tables = (state(cluster).policies, state(cluster).roles)
    return {row.name: row for table in tables for row in table.rows.values()}


@with_acls(1)
async def test_a_token_follows_its_role_and_every_grant_is_printed(cluster, lictor, tmp_path):
    [(_, example)] = markdown.blocks(markdown.ROOT / "docs/guides/plan-apply.md", "hcl")
    (write(tmp_path) / "items.json").write_text(example)
    assert (await lictor(cluster, "apply", tmp_path)).code == 0
    body = json.dumps({"Roles": [{"Name": "shop"}]}).encode()
    token = json.loads((await cluster.request("s0", "PUT", "/v1/acl/token", body, token=ROOT))[1])

    rules = json.dumps({"key_prefix": {"secret": {"policy": "write"}}}, indent=1)
    write(tmp_path, policy("shop-keys", rules), role("shop", "shop-keys"))
    for command in (("plan", "-hide-values"), ("apply",)):
        text = (await lictor(cluster, *command, tmp_path)).text
        assert all(part in text for part in (f"-{READ}", '"write"', "-ServiceIdentities")), text
    answer = await cluster.request("s0", "PUT", "/v1/kv/secret", b"", token=token["SecretID"])
    assert answer[0] == 200

    code, text = await lictor(cluster, "apply", "-prune", write(tmp_path, policy("other")))
    assert (code, token["AccessorID"] in text, token["SecretID"] in text) == (0, True, False)
    assert not {"shop", "shop-keys"} & stored(cluster).keys()


@with_acls(1)
async def test_a_second_apply_writes_nothing(cluster, lictor, tmp_path):
    identities = {
        "service_identities": [
            {"service_name": name, "datacenters": [dc]} for name, dc in ("zb", "ab", "za")
        ],
        "NodeIdentities": [{"NodeName": "n", "Datacenter": "dc1"}],
        "TemplatedPolicies": [
            {"TemplateName": "builtin/service", "TemplateVariables": {"name": "web"}},
            {"TemplateName": "builtin/dns"},
        ],
    }
    links = ("team/p", {"Name": "TEAM/P"}, "builtin/global-read-only")
    scoped = policy("Team/P", Datacenters=["dc2", "dc1"], Description="é")
    write(tmp_path, role("r", *links, **identities), scoped, policy("none", ""), role("empty"))
    code, text = await lictor(cluster, "apply", tmp_path, at="c")
    assert code == 0, text
    index = state(cluster).index
    for path in (tmp_path, tmp_path / "items.json"):
        for command in ("plan", "apply"):
            assert (await lictor(cluster, command, path)).code == 0
    assert state(cluster).index == index


@with_acls(1)
async def test_a_folder_without_policies_changes_none(cluster, lictor, tmp_path):
    await grant(cluster, WRITER, KEYS)
    await lictor(cluster, "apply", write(tmp_path, policy("made"), policy("pb", KEYS)))
    before = stored(cluster)
    for token in (WRITER, ROOT):
        folder = write(tmp_path, value=token)
        code, text = await lictor(cluster, "apply", "-prune", folder, token=token)
        assert (code, "acl-policy/made" in text, stored(cluster)) == (0, True, before)
    assert (await lictor(cluster, "apply", "-prune-all", tmp_path)).code == 0
    assert before.keys() - stored(cluster).keys() == {"made"}


@with_acls(1)
async def test_a_policy_in_a_key_or_an_ignored_file_grants_nothing(cluster, lictor, tmp_path):
    """Earlier releases refuse its kind anywhere else, so their folders have it only there."""
    await grant(cluster, WRITER, KEYS)
    before, text = stored(cluster), json.dumps(policy("made"))
    write(tmp_path, policy("made"))
    (tmp_path / "kv/policy.json").write_text(text)
    assert (await lictor(cluster, "apply", "-keys-only", tmp_path)).code == 0
    (tmp_path / ".lictorignore").write_text("items.json")
    assert (await lictor(cluster, "apply", tmp_path)).code == 0
    assert stored(cluster) == before
    assert state(cluster).kv.rows["policy.json"].value == text.encode()


@with_acls(1)
async def test_nothing_is_written_if_a_policy_or_role_would_fail(cluster, lictor, tmp_path):
    await grant(cluster, WRITER, KEYS + ' acl = "read"')
    await grant(cluster, READER, 'key_prefix "" { policy = "read" } acl = "read"')
    await lictor(cluster, "apply", write(tmp_path, policy("p"), role("r", "p")))
    index = state(cluster).index
    for item in (
        policy("a b"),
        policy("global-management"),
        policy("builtin/x"),
        policy("p", 'key "a" { policy = "writ" }'),
        policy("p", READ + ' key_prefx "shop/" { policy = "deny" }'),
        policy("p", 'service "a" { policy = "read" intention = "deny" }'),
        policy("p", Datacenter="dc1"),
        role("a/b"),
        role("r", "missing"),
        role("r", "p"),  # which would be pruned
        role("r", ServiceIdentities=[{"ServiceName": "A B"}]),
        role("r", ServiceIdentities=[{"ServiceName": "a", "Datacenter": "dc1"}]),
        role("r", TemplatedPolicies=[{"TemplateName": "unknown"}]),
    ):
        folder = write(tmp_path, item, value="2")
        assert (await lictor(cluster, "apply", "-prune", folder)).code == 1, item
    write(tmp_path, policy("q"), value="2")
    assert (await lictor(cluster, "apply", tmp_path, token=WRITER)).code == 1
    assert (await lictor(cluster, "plan", "-prune", tmp_path, token=READER)).code == 2
    assert state(cluster).index == index


@with_acls(1)
async def test_a_policy_of_an_unreadable_inventory_is_kept(cluster, lictor, tmp_path):
    await grant(cluster, WRITER, KEYS + ' acl = "write" key "lictor/apply/b" { policy = "deny" }')
    for name in "ab":
        await lictor(cluster, "apply", write(tmp_path / name, policy("p")))
    before = stored(cluster)["p"]
    for item, code in ((policy("q"), 0), (policy("p", KEYS), 1)):
        folder = write(tmp_path / "a", item)
        assert (await lictor(cluster, "apply", "-prune", folder, token=WRITER)).code == code
    assert stored(cluster)["p"] == before


@with_acls(1)
async def test_a_policy_that_changes_during_an_apply_is_kept(cluster, lictor, tmp_path):
    async def meddle(send, method, target):
        if "/acl/explain" in target:
            await cluster.apply(simulated_acl.policy(READER, KEYS))
        return await send()

    await grant(cluster, WRITER, 'acl = "write"')
    await grant(cluster, READER, "")
    file = write(tmp_path, policy("pa")) / "items.json"
    assert (await lictor(cluster, "apply", file, through=meddle)).code == 1
    assert stored(cluster)["pa"].rules == KEYS
    code, text = await lictor(cluster, "apply", file, token=WRITER)
    assert (code, stored(cluster)["pa"].rules) == (0, READ), text


@with_acls(1, primary_datacenter="dc1")
async def test_policies_are_applied_only_in_the_primary(cluster, lictor, tmp_path):
    await cluster.add_datacenter(**{"acl.tokens.replication": ROOT})
    await eventually(lambda: "mesh" in cluster.agents["far"].server.machine.state.cursors.rows)
    write(tmp_path, policy("p"))
    code, text = await lictor(cluster, "apply", tmp_path, at="far")
    assert (code, "-datacenter=dc1" in text, "p" in stored(cluster)) == (1, True, False), text
    assert (await lictor(cluster, "apply", "-datacenter=dc1", tmp_path, at="far")).code == 0
    assert "p" in stored(cluster)


@with_acls(1)
async def test_a_role_takes_blocks_and_no_write_lists_the_others(cluster, lictor, tmp_path):
    async def requests_for(count):
        names = [f"p{count}-{n}" for n in range(count)]
        policies = "".join(
            f'Entries {{ Kind = "acl-policy" Name = "{n}" Rules = "" }}' for n in names
        )
        links = "".join(f'Policies {{ Name = "{name}" }}' for name in names)
        file = tmp_path / "team.hcl"
        file.write_text(f'{policies} Entries {{ Kind = "acl-role" Name = "team" {links} }}')
        targets = []

        def record(send, method, target):
            targets.append(target.partition("?")[0])
            return send()

        code, text = await lictor(cluster, "apply", file, through=record)
        assert (code, len(stored(cluster)["team"].policies)) == (0, count), text
        return targets.count("/v1/acl/policies") + targets.count("/v1/acl/roles")

    assert await requests_for(1) == await requests_for(6)


@pytest.mark.parametrize(
    ("item", "reason"),
    [
        (policy("billing", 'key "a" {'), "line 1"),
        (policy("billing", Datacenters="dc1"), "Datacenters"),
        (policy("billing", 'keys "a" { policy = "deny" }'), "remove"),
        (
            policy("billing", 'key = [{ a { policy = "deny" } }] key "" { policy = "read" }'),
            "twice",
        ),
        (policy("billing", '{"operator": "read"}, "acl": "deny"}'), "more keys"),
        (role("team", ServiceIdentities=[{"ServiceName": f"s{n}"} for n in range(1025)]), "1024"),
    ],
)
@with_acls(1)
async def test_an_invalid_item_is_named_before_any_write(cluster, lictor, tmp_path, item, reason):
    code, text = await lictor(cluster, "apply", write(tmp_path, policy("fine"), item))
    assert (code, "fine" in stored(cluster)) == (1, False)
    assert f"{item['Kind']}/{item['Name']}" in text
    assert reason in text
