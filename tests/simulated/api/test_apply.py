"""``lictor plan`` and ``apply`` for several folders, tokens and datacenters."""

from __future__ import annotations

import asyncio
import json
import shutil
from itertools import count

import pytest
from support.polling import eventually
from support.simulated_acl import ROOT, with_acls
from support.simulated_cli import SimulatedCLI
from support.simulated_cluster import simulated

MESH = {"connect.enabled": True}
LIMITS = {"limits.txn_max_req_len": 1000, "limits.kv_max_value_size": 5000}
HTTP = {"Kind": "service-defaults", "Name": "api", "Protocol": "http"}
ROUTER = {"Kind": "service-router", "Name": "api", "Routes": []}


@pytest.fixture
def lictor(monkeypatch, capfd):
    return SimulatedCLI(monkeypatch, capfd)


def intentions(name, **actions):
    sources = [{"Name": source, "Action": action} for source, action in actions.items()]
    return {"Kind": "service-intentions", "Name": name, "Sources": sources}


def write(folder, *entries, **keys):
    """Make ``folder`` hold just these. It stays the same folder."""
    shutil.rmtree(folder / "kv", ignore_errors=True)
    (folder / "kv").mkdir(parents=True)
    (folder / "entries.json").write_text(json.dumps(entries))
    for name, value in keys.items():
        (folder / "kv" / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / "kv" / name).write_text(str(value))
    return folder


def checkout(top, url):
    (top / ".git").mkdir(parents=True)
    (top / ".git" / "config").write_text(f'[core]\n[remote "origin"]\n\turl = {url}\n')
    return top


def stored(cluster, at="s0"):
    """The keys with their values, and the entries, without the inventories."""
    state = cluster.agents[at].server.machine.state
    keys = {k: (row.value or b"").decode() for k, row in state.kv.rows.items()}
    entries = [*state.config_entries.rows, *(("intentions", n) for n in state.intentions.rows)]
    found = keys | {"/".join(key): True for key in entries}
    return {name: value for name, value in found.items() if not name.startswith("lictor/")}


def last_index(cluster):
    return cluster.agents["s0"].server.machine.state.index


@simulated(1)
async def test_two_folders_of_one_name_prune_only_their_own(cluster, lictor, tmp_path):
    shop = write(tmp_path / "shop/production", intentions("db", web="deny"), a=1, b=1)
    pay = write(tmp_path / "pay/production", p=1, q=1)
    for folder in (shop, pay, shop):
        assert (await lictor(cluster, "apply", "-prune", folder)).code == 0
    assert set(stored(cluster)) == {"a", "b", "p", "q", "intentions/db"}
    assert (await lictor(cluster, "apply", "-prune", write(pay, p=1))).code == 0
    assert set(stored(cluster)) == {"a", "b", "p", "intentions/db"}

    readme = write(tmp_path / "docs/production")
    overlapping = write(tmp_path / "new/production", a=1, n=1)
    for arguments in (
        (readme,),
        ("-name=production", readme),
        ("-name=production", write(tmp_path / "other", n=1)),
        (overlapping,),
        (write(pay),),
    ):
        assert (await lictor(cluster, "apply", "-prune", *arguments)).code == 1, arguments
    assert set(stored(cluster)) == {"a", "b", "p", "intentions/db"}
    assert (await lictor(cluster, "apply", "-prune-all", pay)).code == 0
    assert set(stored(cluster)) == {"a", "b", "intentions/db"}


@simulated(1)
async def test_two_folders_at_one_path_do_not_share_an_inventory(cluster, lictor, tmp_path):
    for keys in ({"a": 1}, {"p": 1}):
        assert (await lictor(cluster, "apply", write(tmp_path, **keys))).code == 0
    assert (await lictor(cluster, "apply", "-prune", write(tmp_path, a=2))).code == 0
    assert stored(cluster) == {"a": "2", "p": "1"}


@simulated(1)
async def test_checkouts_of_one_folder_share_its_inventory(cluster, lictor, tmp_path):
    async def apply(run, url, path, **keys):
        folder = write((checkout(tmp_path / run, url) if url else tmp_path / run) / path, **keys)
        return (await lictor(cluster, "apply", "-prune", folder)).code, set(stored(cluster))

    await apply("1", "git@example.com:shop/config.git", "prod", a=1, b=1, c=1)
    assert await apply("2", "https://ci:x@example.com/shop/config", "prod", a=1, d=1) == (
        0,
        {*"ad"},
    )
    assert await apply("3", "git@example.com:pay/config.git", "prod", a=1) == (0, {*"ad"})
    assert await apply("4", "git@example.com:shop/config", "eu/prod", a=1) == (0, {*"ad"})
    await apply("5", "", "plain", x=1, y=1)
    assert await apply("6", "", "plain", x=1, y=1, z=1) == (0, {*"adxyz"})
    assert await apply("7", "", "plain", x=1, z=2) == (0, {*"adxyz"})  # y may be another's
    for run in "89":  # two repositories without a remote
        (tmp_path / run / ".git").mkdir(parents=True)
    await apply("8", "", "local", m=1, n=1)
    assert await apply("9", "", "local", m=1, o=1) == (1, {*"adxyzmn"})


@simulated(1)
async def test_an_inventory_of_an_earlier_release_still_prunes(cluster, lictor, tmp_path):
    async def released(name, *keys):
        for key in keys:
            await cluster.put("s0", key)
        made = {key: (await cluster.get("s0", f"/v1/kv/{key}"))[0]["CreateIndex"] for key in keys}
        await cluster.put("s0", f"lictor/apply/{name}", {f"kv/{k}": at for k, at in made.items()})

    await released("one", "a", "b")
    assert (await lictor(cluster, "apply", "-prune", write(tmp_path / "x/one", n=1))).code == 0
    assert (await lictor(cluster, "apply", "-prune", write(tmp_path / "one", a=1, c=1))).code == 0
    assert set(stored(cluster)) == {*"acn"}
    inventory = await cluster.get("s0", "/v1/kv/lictor/apply/one?raw")
    assert {id_: type(at) for id_, at in inventory.items()} == {"kv/a": int, "kv/c": int}

    await released("two", "p", "q", "r", "s")  # of two folders
    half = write(tmp_path / "two", p=2, q=1)
    assert (await lictor(cluster, "apply", half)).code == 0
    assert (await lictor(cluster, "apply", "-prune", half)).code == 1
    assert set(stored(cluster)) == {*"acnpqrs"}
    write(half)
    assert [(await lictor(cluster, "apply", f, half)).code for f in ("-prune", "-prune-all")] == [
        1,
        0,
    ]
    assert set(stored(cluster)) == {*"acn"}


def having(folder, names):
    return write(folder, **dict.fromkeys(names.split(), 1))


@simulated(1)
async def test_folders_that_take_turns_at_one_path_keep_their_items(cluster, lictor, tmp_path):
    for name, ours, theirs, code in (
        ("most", "a1 a2 y", "b1 y", 1),
        ("swap", "a/1 c/1 c/2", "b/1 c/1 c/2", 0),
    ):
        folder = tmp_path / name
        await lictor(cluster, "apply", "-prune", having(folder, ours))
        assert (await lictor(cluster, "apply", "-prune", having(folder, theirs))).code == code
        assert (await lictor(cluster, "apply", folder)).code == 0
        for names in (theirs, ours, theirs):
            await lictor(cluster, "apply", "-prune", having(folder, names))
            assert set(stored(cluster)) >= {*ours.split(), *theirs.split()}
        assert (await lictor(cluster, "apply", "-prune-all", folder)).code == 0
        assert stored(cluster).keys() & ours.split() == {*ours.split()} & {*theirs.split()}
    for name in ("db", "api"):
        await lictor(
            cluster, "apply", "-prune", write(tmp_path / "e", intentions(name, a="deny"), k=1)
        )
    assert "intentions/db" in stored(cluster)


@simulated(1)
async def test_a_folder_does_not_prune_what_its_copy_added(cluster, lictor, tmp_path):
    shop, copy = having(tmp_path / "shop/prod", "a b c"), having(tmp_path / "x/prod", "a b c x")
    for folder in (shop, copy, shop, shop):
        code, text = await lictor(cluster, "apply", "-prune", folder)
    assert (code, set(stored(cluster))) == (0, {*"abcx"})
    assert "-prune-all would delete it: kv/x" in text
    assert (await lictor(cluster, "apply", write(tmp_path / "other", x=2))).code == 1
    await lictor(cluster, "apply", "-prune", having(shop, "a b"))
    assert set(stored(cluster)) == {*"abx"}


@simulated(1)
async def test_an_earlier_release_put_two_folders_into_one_inventory(cluster, lictor, tmp_path):
    items = {}
    for keys in ("o1/a o1/b o1/c o1/d lone/a", "o2/a", "o1/later"):
        await cluster.put("s0", "lictor/apply/env", items | {"kv/pending": 2**53})
        for key in keys.split():
            await cluster.put("s0", key)
            items[f"kv/{key}"] = (await cluster.get("s0", f"/v1/kv/{key}"))[0]["CreateIndex"]
        await cluster.put("s0", "lictor/apply/env", items)
    folder = having(tmp_path / "env", "o1/a o1/b o1/c o1/d")
    for _ in range(2):
        code, text = await lictor(cluster, "apply", "-prune", folder)
        assert (code, "-prune-all would delete it: kv/o2/a" in text) == (0, True)
        assert set(stored(cluster)) == {"o1/a", "o1/b", "o1/c", "o1/d", "o2/a"}


@with_acls(1)
async def test_a_clone_under_another_name_has_the_same_inventory(cluster, lictor, tmp_path):
    token = await cluster.create_token(
        'key "lictor/apply/shop" { policy = "write" }\nkey_prefix "k" { policy = "write" }'
    )
    for name, keys in (("shop", {"k1": "1", "k2": "1"}), ("workspace", {"k1": "2"})):
        folder = write(checkout(tmp_path / name, "git@example.com:shop/config"), **keys)
        code, text = await lictor(cluster, "apply", "-prune", folder, token=token)
        assert (code, stored(cluster)) == (0, keys), text


@pytest.mark.parametrize("flags", [(), ("-name=shop",)])
@simulated(1)
async def test_a_branch_does_not_prune_the_keys_of_another(cluster, lictor, tmp_path, flags):
    top = checkout(tmp_path, "git@example.com:shop/config")
    for branch, keys, expected in (
        ("main", "abm", "abm"),
        ("staging", "abs", "abms"),
        ("staging", "abs", "abms"),
        ("main", "abm", "abms"),
        ("main", "ab", "abs"),
    ):
        (top / ".git/HEAD").write_text(f"ref: refs/heads/{branch}\n")
        folder = write(top / "shop", **dict.fromkeys(keys, 1))
        code, text = await lictor(cluster, "apply", "-prune", *flags, folder)
        assert (code, set(stored(cluster))) == (0, set(expected)), text


@simulated(1)
async def test_a_key_that_was_made_again_is_named(cluster, lictor, tmp_path):
    await lictor(cluster, "apply", having(tmp_path, "a b c"))
    for key in "bc":
        await cluster.call("s0", "DELETE", f"/v1/kv/{key}")
        await cluster.put("s0", key, b"1")
    code, text = await lictor(cluster, "apply", "-prune", having(tmp_path, "a b"))
    assert (code, set(stored(cluster))) == (0, {*"abc"})
    assert [f"kv/{key} was deleted" in text for key in "abc"] == [False, True, True]


@simulated(1)
async def test_an_item_of_two_folders_is_pruned_by_the_last_that_has_it(cluster, lictor, tmp_path):
    one, two = write(tmp_path / "one", a=1, m=1), write(tmp_path / "two", b=1, m=2)
    await lictor(cluster, "apply", one)
    for command in ("plan", "apply"):
        code, text = await lictor(cluster, command, two)
        assert (code, 'kv/m is managed by "one"' in text) == (1, True)
    assert (await lictor(cluster, "apply", write(two, m=1))).code == 0  # no change, but a claim
    code, text = await lictor(cluster, "apply", "-prune", write(one, a=1))
    assert (code, '"two"' in text, stored(cluster)) == (0, True, {"a": "1", "m": "1"})
    await lictor(cluster, "apply", write(two, b=1, m=2))
    assert (await lictor(cluster, "apply", "-prune", write(two, b=1))).code == 0
    assert set(stored(cluster)) == {"a", "b"}


@simulated(1)
async def test_a_renamed_folder_takes_its_items_over(cluster, lictor, tmp_path):
    await lictor(cluster, "apply", write(tmp_path / "old", a=1, b=1))
    new = write((tmp_path / "old").rename(tmp_path / "new"), a=2, b=1)
    assert (await lictor(cluster, "apply", new)).code == 1
    assert (await lictor(cluster, "apply", "-take-over", new)).code == 0
    assert (await lictor(cluster, "apply", "-prune", write(new, a=2))).code == 0
    assert stored(cluster) == {"a": "2"}


@simulated(1)
async def test_an_apply_stops_when_another_overtakes_it(cluster, lictor, tmp_path):
    def overtaken(at, *arguments):
        seen = []

        async def through(send, method, target):
            if method == "PUT" and target.startswith(at) and not seen:
                seen.append(await lictor(cluster, "apply", *arguments))
                assert seen[0].code == 0
            return await send()

        return through

    one = write(tmp_path / "one", a=1, m=1)
    await lictor(cluster, "apply", one)
    claims = overtaken("/v1/kv/lictor/apply/", write(tmp_path / "two", m=1))
    assert (await lictor(cluster, "apply", "-prune", write(one, a=1), through=claims)).code == 1
    assert stored(cluster) == {"a": "1", "m": "1"}

    newer = overtaken("/v1/config", "-name=one", write(tmp_path / "newer", a=1, n=1))
    assert (await lictor(cluster, "apply", write(one, HTTP, a=1, o=1), through=newer)).code == 1
    assert set(stored(cluster)) == {"a", "m", "n", "service-defaults/api"}


@pytest.mark.parametrize("is_reverted", [False, True])
@simulated(1)
async def test_the_next_apply_finishes_one_that_was_interrupted_anywhere(
    cluster, lictor, tmp_path, is_reverted
):
    async def is_applied(*entries, **keys):
        return (await lictor(cluster, "apply", "-prune", write(tmp_path, *entries, **keys))).code

    (tmp_path / ".lictor.hcl").write_text('name = "one"')  # a revert replaces most of its items
    for cut in range(20):
        assert await is_applied(keep=1, old=1) == 0
        assert stored(cluster) == {"keep": "1", "old": "1"}, cut
        writes = count()

        async def through(send, method, target, cut=cut, writes=writes):
            answer = await send()
            return None if method != "GET" and next(writes) >= cut + 6 else answer

        write(tmp_path, ROUTER, HTTP, keep=2, new=1)
        if (await lictor(cluster, "apply", "-prune", tmp_path, through=through)).code == 0:
            break
        if not is_reverted:
            assert await is_applied(ROUTER, HTTP, keep=2, new=1) == 0
            assert len(stored(cluster)) == 4
    assert 8 < cut < 19


@simulated(1)
async def test_what_another_writer_made_after_an_interruption_is_not_pruned(
    cluster, lictor, tmp_path
):
    async def through(send, _, target):
        answer = await send()
        return None if target.startswith("/v1/kv/lictor/") else answer

    assert (await lictor(cluster, "apply", write(tmp_path, a=1, b=1), through=through)).code == 1
    await cluster.put("s0", "b", b"theirs")
    assert (await lictor(cluster, "apply", "-prune", write(tmp_path, a=1))).code == 0
    assert stored(cluster) == {"a": "1", "b": "theirs"}


@simulated(1, disable_kv_key_validation=False, **LIMITS)
async def test_plan_refuses_what_apply_could_not_finish(cluster, lictor, tmp_path):
    session = (await cluster.call("s0", "PUT", "/v1/session/create", {"Checks": []}))["ID"]
    await cluster.put("s0", f"leader?acquire={session}")
    jwt = intentions("db", web="allow") | {"JWT": {"Providers": [{"Name": "absent"}]}}
    listener = {"Port": 80, "Protocol": "http", "Services": [{"Name": "api"}]}
    ingress = {"Kind": "ingress-gateway", "Name": "edge", "Listeners": [listener]}
    await asyncio.sleep(5)
    before = last_index(cluster)
    for entries, keys, cause in (
        ([ROUTER], {}, "service-router/api"),
        ([ingress], {}, "ingress-gateway/edge"),
        ([jwt], {}, "absent"),
        ([HTTP | {"MutualTLSMode": "permissive"}], {}, "permissive"),
        ([HTTP | {"Name": "x" * 2000}], {}, "limit"),
        ([], {"big": "x" * 5001}, "kv_max_value_size"),
        ([], {"space ": 1}, "white space"),
        ([], {"leader": 2}, "lock"),
        ([], {f"key-{at:020}": 1 for at in range(120)}, "kv/lictor/apply/"),
    ):
        write(tmp_path, intentions("web", bad="deny"), *entries, a=1, **keys)
        for command in ("plan", "apply"):
            code, text = await lictor(cluster, command, tmp_path)
            assert (code, cause in text, last_index(cluster)) == (1, True, before), text
    keys = {f"k{at}": "x" * 50 * at for at in range(30)}
    assert (
        await lictor(cluster, "apply", write(tmp_path, ingress, ROUTER, HTTP, **keys))
    ).code == 0
    code, text = await lictor(cluster, "plan", "-prune", write(tmp_path, ROUTER, **keys))
    assert (code, "service-defaults/api" in text) == (1, True)
    assert (await lictor(cluster, "apply", "-prune", write(tmp_path, **keys))).code == 0
    assert stored(cluster) == keys | {"leader": "1"}


@simulated(1, **MESH)
async def test_no_step_allows_what_neither_state_does(cluster, lictor, tmp_path):
    async def through(send, *_):
        answer = await send()
        for source in "ab":
            path = f"/v1/connect/intentions/check?source={source}&destination=db"
            assert not (await cluster.get("s0", path))["Allowed"]
        return answer

    old = (intentions("*", a="deny", b="allow"), intentions("db", b="deny"))
    new = (intentions("*", a="allow", b="deny"), intentions("db", a="deny"))
    await lictor(cluster, "apply", write(tmp_path, *old))
    assert (await lictor(cluster, "apply", write(tmp_path, *new), through=through)).code == 0
    assert (await lictor(cluster, "plan", tmp_path)).code == 0


@simulated(1)
async def test_an_agent_of_consul_is_refused(cluster, lictor, tmp_path):
    async def as_consul(send, _, target):
        return (404, b"") if target.startswith("/v1/lictor/") else await send()

    code, _ = await lictor(cluster, "apply", write(tmp_path, HTTP, a=1), through=as_consul)
    assert (code, set(stored(cluster))) == (1, set())


@simulated(1)
async def test_entries_too_large_for_the_dry_run_are_checked_locally(cluster, lictor, tmp_path):
    async def apply(name, *entries):
        refusals = [(413, b"")]  # the entries are tried before the keys

        async def too_large(send, _, target):
            return refusals.pop() if refusals and "/apply/dry-run" in target else await send()

        folder = write(tmp_path / name, *entries)
        return (await lictor(cluster, "apply", folder, through=too_large)).code

    assert (await apply("one", ROUTER), set(stored(cluster))) == (1, set())
    assert await apply("one", HTTP) == 0
    assert await apply("two", ROUTER) == 0


@with_acls(1)
async def test_a_token_that_sees_only_its_part(cluster, lictor, tmp_path):
    async def team(name, extra=""):
        return await cluster.create_token(
            f'key "lictor/apply/{name}" {{ policy = "write" }}\n'
            f'key_prefix "{name}" {{ policy = "write" }}\n'
            f'key "shared" {{ policy = "write" }}\n{extra}'
        )

    async def run(command, token, folder):
        return await lictor(cluster, command, "-prune", folder, at="c", token=token)

    shop, pay = await team("shop", 'service "api" { policy = "write" }'), await team("pay")
    one, two = write(tmp_path / "shop", HTTP, shop=1, shared=1), tmp_path / "pay"
    assert (await run("apply", shop, one)).code == 0
    assert (await run("apply", pay, write(two, pay=1, shared=1))).code == 0
    code, text = await run("apply", shop, write(one, HTTP, shop=1))
    assert (code, "shared" in stored(cluster), '"pay"' in text) == (0, True, False)

    before = stored(cluster)
    for entries, keys in (([], {"shop": 2}), ([HTTP], {}), ([intentions("db", a="deny")], {})):
        for command in ("plan", "apply"):
            code, text = await run(command, pay, write(two, *entries, pay=2, shared=1, **keys))
            assert (code, "Permission denied" in text, stored(cluster)) == (1, True, before)

    front = {"Kind": "service-resolver", "Name": "front", "Redirect": {"Service": "api"}}
    await cluster.manage("PUT", "/v1/config", HTTP | {"Name": "front"})
    await cluster.manage("PUT", "/v1/config", front)
    assert (await run("plan", shop, write(one, shop=1))).code == 1  # it cannot see why

    reader = await cluster.create_token('key_prefix "" { policy = "read" }')
    write(two, pay=2, shared=1)
    assert [(await run(each, reader, two)).code for each in ("plan", "apply")] == [2, 1]

    narrower = await team("shop")  # it must not forget the entry that it cannot see
    assert (await run("apply", narrower, write(one, shop=2))).code == 0
    await cluster.manage("DELETE", "/v1/config/service-resolver/front")
    assert (await run("apply", ROOT, one)).code == 0
    assert "service-defaults/api" not in stored(cluster)


@simulated(1, primary_datacenter="dc1")
async def test_datacenters_share_entries_but_not_keys(cluster, lictor, tmp_path):
    async def apply(at, folder, *flags):
        outcome = await lictor(cluster, "apply", "-prune", *flags, folder, at=at)
        await asyncio.sleep(2)
        return outcome

    await cluster.add_datacenter()
    await eventually(lambda: "mesh" in cluster.agents["far"].server.machine.state.cursors.rows)
    deny = intentions("db", web="deny")
    here, there = write(tmp_path / "here", deny, k=1), write(tmp_path / "there", deny, k=2)
    assert [(await apply(*each)).code for each in (("s0", here), ("far", there))] == [0, 0]
    code, text = await apply("s0", write(here, k=1))
    assert (code, '"there" in dc2' in text) == (0, True)
    assert stored(cluster, "far") == {"k": "2", "intentions/db": True}
    assert (await apply("s0", write(here, intentions("db", web="allow"), k=1))).code == 1

    write(there, intentions("db", web="deny", bad="deny"), HTTP, k=2)
    assert (await apply("s0", there, "-datacenter=dc2")).code == 0
    assert (await apply("far", write(there, k=2))).code == 0
    assert stored(cluster) == {"k": "1"}

    await cluster.start_client(datacenter="dc2", retry_join=["far"])
    await eventually(lambda: cluster.writes("c", "joined"))
    assert (await apply("c", write(there, HTTP, k=2))).code == 0
    assert (await apply("c", write(there, k=2))).code == 0

    await apply("s0", write(here, deny, k=1))
    cluster.crash("far")
    await asyncio.sleep(120)
    code, text = await apply("s0", write(here, k=1))
    assert (code, "dc2" in text, "intentions/db" in stored(cluster)) == (1, True, True)
    assert (await apply("s0", write(here, intentions("db", bad="deny"), k=2))).code == 0


@simulated(1)
async def test_plan_hides_secrets_and_saves_its_flags(cluster, lictor, tmp_path):
    (tmp_path / "app.yml").write_text("db: {host: alpha, password: hunter2}")
    flags, saved = ("-keys-only", "-expand", "-prefix=team"), tmp_path / "plan.json"
    for more, shown in (((), True), (("-format=json",), True), (("-hide-values",), False)):
        code, text = await lictor(cluster, "plan", *flags, *more, f"-out={saved}", tmp_path)
        assert (code, "alpha" in text, "hunter2" in text) == (2, shown, False)
    assert (await lictor(cluster, "apply", f"-plan={saved}", "-prefix=x", tmp_path)).code == 1
    assert (await lictor(cluster, "apply", f"-plan={saved}", tmp_path)).code == 0
    assert stored(cluster) == {
        "team/app.yml/db/host": "alpha",
        "team/app.yml/db/password": "hunter2",
    }


@simulated(1)
async def test_the_dry_run_answers_odd_bodies_without_an_internal_error(cluster):
    def defaults(value):
        return {"Entries": [{"Kind": "proxy-defaults", "Name": "global", "Config": {"a": value}}]}

    for body, status in (
        (defaults(10**30), 200),
        (defaults("\ud800"), 200),
        (defaults([1.5, None, {"b": []}]), 200),
        ({"Entries": [{"Kind": "absent"}, {"Kind": "service-router", "Name": 1}]}, 200),
        ({"Entries": [HTTP, HTTP], "Delete": ["service-defaults/api", "mesh"]}, 200),
        ({"Entries": [{}]}, 200),
        ({"Entries": [None]}, 200),
        ({"Entries": [1]}, 400),
        ({"Delete": ["absent/a"]}, 200),
    ):
        answer = await cluster.request("s0", "POST", "/v1/lictor/apply/dry-run", body)
        assert answer[0] == status, (body, answer)
    claims = {"Items": ["", "kv/", "absent/a", "\ud800"]}
    assert await cluster.status("s0", "POST", "/v1/lictor/apply/claims", claims) == 200


@simulated(1)
async def test_plan_names_the_encoding_of_a_byte_order_mark(cluster, lictor, tmp_path):
    folder = write(tmp_path)
    for name, encoding in (("a", "utf-8"), ("b", "utf-16-le"), ("c", "utf-32-le")):
        (folder / "kv" / name).write_bytes("\ufeffx".encode(encoding))
    _, text = await lictor(cluster, "plan", folder)
    a, b, c = (line for line in text.splitlines() if "byte order mark" in line)
    assert ("UTF" in a, "UTF-16" in b, "UTF-32" in c) == (False, True, True)
