"""Random histories of keys, in which each undelete is compared with a simple model."""

from __future__ import annotations

import random
from base64 import b64encode

import pytest
from support.simulated_cluster import simulated

from lictor.registry.fsm import chunking
from lictor.registry.http.api.history import undelete as route

KEYS = [f"{folder}{name}" for folder in ("a/", "a/b/", "ab", "c/") for name in "123"]
PREFIXES = ["", "a", "a/", "a/b/", "c/"]


class Model:
    """A model that knows only what each request changed, from the keys before and after it."""

    def __init__(self):
        self.rows = {}
        self.deletes = {}
        """By index, the removed entries."""
        self.changed_at = {}
        self.purged = set()

    def observe(self, table):
        for key in KEYS:
            old, new = self.rows.get(key), table.rows.get(key)
            if old != new:
                self.changed_at[key] = table.index
                if new is None:
                    self.deletes.setdefault(table.index, {})[key] = old
        self.rows = dict(table.rows)

    def purge(self, key):
        self.purged |= {(index, key) for index in self.deletes}

    def fate(self, index, key):
        old, now = self.deletes[index][key], self.rows.get(key)
        is_purged = (index, key) in self.purged
        if now is not None:
            is_same = (now.value, now.flags) == (old.value, old.flags) and not is_purged
            return "present" if is_same else "written"
        if self.changed_at[key] != index:
            return "deleted-again"
        return "purged" if is_purged else "restored"

    def listing(self, prefix):
        missing = {
            index: [key for key in keys if key.startswith(prefix) and self.changed_at[key] == index]
            for index, keys in reversed(self.deletes.items())
        }
        return [(index, len(keys), sorted(keys)[:5]) for index, keys in missing.items() if keys]


async def change(cluster, rng, model):  # noqa: C901 - one case for each kind of write
    def send(method, path, body=b""):
        return cluster.call("s0", method, f"/v1/{path}", body)

    def step(verb):
        key = rng.choice(PREFIXES[1:] if verb == "delete-tree" else KEYS)
        value = b64encode(b"%d" % rng.randrange(3)).decode()
        return {"KV": {"Verb": verb, "Key": key, "Value": value, "Flags": rng.randrange(2)}}

    state, key = cluster.agents["s0"].server.machine.state, rng.choice(KEYS)
    match rng.choice(["fill", "fill", "fill", "key", "tree", "txn", "session", "back", "purge"]):
        case "fill":
            await send("PUT", "txn", [step("set") for _ in range(rng.randint(1, 12))])
        case "key":
            await send("DELETE", f"kv/{key}")
        case "tree":
            await send("DELETE", f"kv/{rng.choice(PREFIXES)}?recurse")
        case "txn":
            await send(
                "PUT", "txn", [*map(step, rng.choices(["set", "delete", "delete-tree"], k=4))]
            )
        case "session":
            body = {"NodeChecks": [], "Behavior": "delete", "LockDelay": "1ms"}
            session = (await send("PUT", "session/create", body))["ID"]
            for locked in rng.sample(KEYS, 2):
                await send("PUT", f"kv/{locked}?acquire={session}&flags=7", b"held")
                model.observe(state.kv)
            await send("PUT", f"session/destroy/{session}")
        case "back":
            to = rng.randint(state.history.extent.floor, state.index)
            await send("PUT", f"lictor/rollback/kv/a?recurse&to={to}&cas={state.index}")
        case "purge":
            await send("DELETE", f"lictor/history/kv/{key}")
            model.purge(key)


async def undelete(cluster, rng, model):
    """Undo a random delete of a random key or prefix, and return the fates of its keys."""
    recurse = rng.random() < 0.8
    name = rng.choice(PREFIXES if recurse else KEYS)
    selected = {key for key in KEYS if (key.startswith(name) if recurse else key == name)}
    index = max((at for at, keys in model.deletes.items() if selected & keys.keys()), default=0)
    path = f"/v1/lictor/undelete/kv/{name}?{'recurse' * recurse}"
    if model.deletes and rng.random() < 0.6:
        index = rng.choice(list(model.deletes)[-4:])
        path += f"&deleted-at={index}"
    fates = {key: model.fate(index, key) for key in selected & model.deletes.get(index, {}).keys()}
    preview, done = [await cluster.response("c", method, path) for method in ("GET", "PUT")]
    assert (done.status, done.body) == (200 if fates else 404, preview.body)
    if fates:
        found = {each["Key"]: each["Reason"] for each in done.json()["Skipped"]}
        assert found | dict.fromkeys(done.json()["Restored"], "restored") == fates
    rows = dict(cluster.agents["s0"].server.machine.state.kv.rows)
    for key in (key for key, fate in fates.items() if fate == "restored"):
        old, new = model.deletes[index][key], rows.pop(key)
        assert (new.value, new.flags, new.session) == (old.value, old.flags, "")
    assert rows == model.rows
    return fates.values()


@pytest.mark.parametrize("seed", range(6))
@simulated(1)
async def test_an_undelete_restores_what_its_delete_removed_and_nothing_else(
    cluster, seed, monkeypatch
):
    monkeypatch.setattr(chunking, "KEYS_PER_COMMAND", 2)
    monkeypatch.setattr(route, "BATCH_KEYS", 3)
    await cluster.start_client()
    await cluster.until_ready("c")
    rng, model, seen = random.Random(seed), Model(), set()
    for _ in range(200):
        if rng.random() < 0.35:
            seen.update(await undelete(cluster, rng, model))
        else:
            await change(cluster, rng, model)
        model.observe(cluster.agents["s0"].server.machine.state.kv)
        prefix = rng.choice(PREFIXES)
        rows = (await cluster.get("s0", f"/v1/lictor/history/deletes/{prefix}"))["Deletes"]
        assert [(row["Index"], row["Count"], row["Keys"]) for row in rows] == model.listing(prefix)
    assert seen >= {"restored", "present", "written", "deleted-again"}
