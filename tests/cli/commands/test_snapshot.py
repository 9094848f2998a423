import hashlib
import io
import json
import tarfile
from pathlib import Path

import pytest
from support import consul_snapshots
from support.mentions import Mentions

META = json.dumps({"Version": 1, "ID": "2-9-17", "Index": 9, "Term": 2, "Size": 5}).encode()
STATE = b"state" * 1000


def archive(meta=META, state=STATE, *, sums=None, extra=()):
    digests = [
        (hashlib.sha256(one).hexdigest(), name)
        for one, name in ((meta, "meta.json"), (state, "state.bin"))
    ]
    lines = "".join(f"{digest}  {name}\n" for digest, name in digests).encode()
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as tar:
        for name, content in [
            ("meta.json", meta),
            ("state.bin", state),
            ("SHA256SUMS", sums or lines),
            *extra,
        ]:
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    return packed.getvalue()


def test_save_appends_the_version_and_datacenter_to_the_name(lictor, agent, tmp_path):
    agent.answers["GET /v1/snapshot"] = archive()
    agent.answers["GET /v1/agent/self"] = {"Config": {"Version": "1.22.0", "Datacenter": "dc1"}}
    lictor("snapshot", "save", "-append-filename=dc,version", str(tmp_path / "x.snap"))
    lictor("snapshot", "save", "-append-filename=dc", "-datacenter=dc2", str(tmp_path / "y"))
    assert lictor("snapshot", "save", "-append-filename=dc,date", str(tmp_path / "z")).code == 1
    assert {one.name for one in tmp_path.iterdir()} == {"x-1.22.0-dc1.snap", "y-dc2"}


def test_servers_that_append_their_names_keep_each_others_files(lictor, agent, tmp_path):
    agent.answers["GET /v1/snapshot"] = archive()
    for name, leader in (("s1", "true"), ("s2", "false")):
        agent.answers["GET /v1/agent/self"] = {
            "Config": {"Version": "1.22.0", "Datacenter": "dc1", "NodeName": name},
            "Stats": {"consul": {"leader": leader}},
        }
        lictor("snapshot", "save", "-append-filename=status,node", str(tmp_path / "x.snap"))
    assert {one.name for one in tmp_path.iterdir()} == {"x-s1-leader.snap", "x-s2-follower.snap"}


def test_save_verifies_and_keeps_the_file_private(lictor, agent, tmp_path):
    agent.answers["GET /v1/snapshot"] = archive()
    path = tmp_path / "x.snap"
    assert (
        lictor("snapshot", "save", str(path)).stdout == "Saved and verified snapshot to index 9\n"
    )
    assert path.stat().st_mode & 0o777 == 0o600
    assert [one.name for one in tmp_path.iterdir()] == ["x.snap"]


@pytest.mark.parametrize(("known", "warns"), [("true", False), ("false", True)])
def test_save_warns_if_the_server_has_no_leader(lictor, agent, reply, tmp_path, known, warns):
    agent.answers["GET /v1/snapshot"] = reply(200, archive(), {"X-Consul-KnownLeader": known})
    saved = lictor("snapshot", "save", "-stale", str(tmp_path / "x.snap"))
    assert (saved.code, bool(saved.stderr)) == (0, warns)


def test_a_bad_download_leaves_the_old_file_alone(lictor, agent, tmp_path):
    path = tmp_path / "x.snap"
    path.write_bytes(old := archive())
    agent.answers["GET /v1/snapshot"] = archive()[:200]
    outcome = lictor("snapshot", "save", str(path))
    assert outcome.code == 1
    assert outcome.stderr == Mentions("damaged snapshot")
    assert path.read_bytes() == old
    assert [one.name for one in tmp_path.iterdir()] == ["x.snap"]


def saved_by(cluster_id, *, at=17, server="1", **more):
    servers = {"Servers": [{"Suffrage": 0, "ID": server, "Address": ""}]}
    meta = json.loads(META) | {"ID": f"2-9-{at}", "ClusterID": cluster_id, "Configuration": servers}
    return archive(json.dumps(meta | more).encode())


RECOVERED = saved_by("b", at=30, FormerClusterIDs={"a": 20})


@pytest.mark.parametrize(
    ("old", "new", "is_replaced"),
    [
        (b"", saved_by("a"), True),
        (saved_by("a"), saved_by("a", server="2"), True),
        (saved_by("a"), saved_by("b"), False),
        (saved_by("a", at=20), RECOVERED, True),
        (saved_by("a", at=21), RECOVERED, False),
        (RECOVERED, saved_by("a", at=40), False),
        (saved_by(""), saved_by("", at=18), True),
        (saved_by(""), saved_by("a"), True),
        (saved_by("", server="2"), saved_by(""), False),
        (saved_by("", server="2"), saved_by("a"), False),
        (saved_by("a", server="2"), saved_by(""), False),
    ],
    ids=lambda value: value if isinstance(value, bool) else "",
)
def test_save_replaces_only_the_same_clusters_file(lictor, agent, tmp_path, old, new, is_replaced):
    path = tmp_path / "x.snap"
    path.write_bytes(old)
    agent.answers["GET /v1/snapshot"] = new
    assert lictor("snapshot", "save", str(path)).code == (0 if is_replaced else 1)
    assert path.read_bytes() == (new if is_replaced else old)
    assert [one.name for one in tmp_path.iterdir()] == ["x.snap"]


def test_inspect(lictor, tmp_path):
    path = tmp_path / "x.snap"
    path.write_bytes(archive())
    assert lictor("snapshot", "inspect", str(path)).stdout == (
        "ID           2-9-17\nSize         5\nIndex        9\nTerm         2\nVersion      1\n\n"
    )
    shown = json.loads(lictor("snapshot", "inspect", "-format=json", str(path)).stdout)
    assert shown["Meta"] == {"Index": 9, "Term": 2, "Version": 1, "ID": "2-9-17", "Size": 5}


def test_restore_sends_the_file_and_reports_skipped_data(lictor, agent, reply, tmp_path):
    path = tmp_path / "x.snap"
    path.write_bytes(b"anything")
    agent.answers["PUT /v1/snapshot"] = reply(200, b"", {"X-Lictor-Left-Out": "2 CA roots"})
    done = lictor("snapshot", "restore", str(path))
    assert done.stdout == "Restored snapshot\n"
    assert "2 CA roots" in done.stderr
    assert agent.bodies["PUT /v1/snapshot"] == b"anything"


@pytest.mark.parametrize("status", [200, 401, 403, 500])
def test_restore_warns_if_it_cannot_list_the_tokens(lictor, agent, reply, tmp_path, status):
    (tmp_path / "x.snap").write_bytes(b"anything")
    agent.answers = {"PUT /v1/snapshot": b"", "GET /v1/acl/tokens": reply(status, b"[]")}
    done = lictor("snapshot", "restore", "-token=new", str(tmp_path / "x.snap"))
    assert (done.code, bool(done.stderr)) == (0, status in {403, 500})


def test_restore_names_the_tokens_that_it_revived(lictor, agent, tmp_path):
    (tmp_path / "x.snap").write_bytes(b"anything")
    kept, back = ({"AccessorID": f"id-{n}", "SecretID": "s3", "Description": ""} for n in (1, 2))
    agent.answers = {"PUT /v1/snapshot": b"", "GET /v1/acl/tokens": [[kept], [kept, back]]}
    done = lictor("snapshot", "restore", "-token=t", str(tmp_path / "x.snap"))
    assert (done.code, [it for it in ("id-1", "id-2", "s3") if it in done.stderr]) == (0, ["id-2"])


DRY_RUN = "PUT /v1/lictor/snapshot/dry-run"


@pytest.fixture
def from_consul(tmp_path, agent):
    agent.answers["GET /v1/lictor/version"] = {}
    (tmp_path / "consul.snap").write_bytes(consul_snapshots.archive())
    return str(tmp_path / "consul.snap")


def test_an_import_that_ends_the_callers_token_points_to_consuls(lictor, agent, reply, from_consul):
    agent.answers |= {DRY_RUN: {}, "PUT /v1/snapshot": b"", "GET /v1/acl/tokens": reply(403, b"")}
    done = lictor("snapshot", "restore", "-token=new", from_consul)
    assert (done.code, "Consul's" in done.stderr, "bootstrap" in done.stderr) == (0, True, False)


def report(count, *, refused):
    loss = {"Kind": "intention", "Reason": "left out\x1b[2J\n", "WidensAccess": True}
    losses = [{**loss, "Name": f"web\n{number} => db"} for number in range(count)]
    return json.dumps({"Refused": refused, "Losses": losses}).encode()


@pytest.mark.parametrize("flags", [[], ["-dry-run"]])
def test_a_refusal_lists_every_loss_and_names_the_flag(lictor, agent, from_consul, flags):
    agent.answers[DRY_RUN] = report(3000, refused=True)
    done = lictor("snapshot", "restore", *flags, from_consul)
    lines = done.stderr.splitlines()
    assert (done.code, done.stdout, len(lines), agent.requests[-1]) == (1, "", 3002, DRY_RUN)
    assert "-accept-loss" in lines[-1]
    assert "\x1b" not in done.stderr


def test_a_dry_run_gives_the_report_of_the_restore(lictor, agent, reply, from_consul):
    agent.answers[DRY_RUN] = report(2, refused=False)
    agent.answers["PUT /v1/snapshot"] = reply(200, b"", {"X-Lictor-Left-Out": "2 intentions"})
    dry = lictor("snapshot", "restore", "-accept-loss", "-dry-run", from_consul)
    assert (dry.code, list(agent.bodies)) == (0, [f"{DRY_RUN}?accept-loss=true"])
    done = lictor("snapshot", "restore", "-accept-loss", from_consul)
    assert (done.code, done.stdout, done.stderr) == (0, "Restored snapshot\n", dry.stderr)


@pytest.mark.parametrize("flags", [[], ["-dry-run"]])
def test_nothing_is_imported_after_a_failed_dry_run(lictor, agent, reply, from_consul, flags):
    agent.answers[DRY_RUN] = reply(404, b"Invalid URL path")
    assert lictor("snapshot", "restore", *flags, from_consul).code == 1
    assert "PUT /v1/snapshot" not in agent.bodies


def test_an_agent_of_consul_gets_its_own_snapshot_without_a_dry_run(lictor, agent, from_consul):
    agent.answers = {"PUT /v1/snapshot": b""}
    assert lictor("snapshot", "restore", from_consul).code == 0
    assert DRY_RUN not in agent.bodies


def test_the_snapshot_agent_saves_once_and_keeps_the_newest(lictor, agent, tmp_path):
    agent.answers["GET /v1/snapshot"] = archive()
    (tmp_path / "other.snap").write_bytes(b"x")
    for _ in range(4):
        done = lictor("snapshot", "agent", "-interval=0", "-retain=2", f"-local-path={tmp_path}")
        assert done.stdout.startswith(f"Saved snapshot {tmp_path}/consul-")
        assert done.stdout.endswith(" (index 9)\n")
    made = sorted(path.name for path in tmp_path.iterdir())
    assert len(made) == 3
    assert made[-1] == "other.snap"


def test_the_snapshot_agent_reports_failures(lictor, agent, tmp_path):
    missing = lictor("snapshot", "agent", f"-local-path={tmp_path}/none")
    assert (missing.code, "is not a directory" in missing.stderr) == (1, True)
    agent.answers["GET /v1/snapshot"] = b"junk"
    broken = lictor("snapshot", "agent", "-interval=0", f"-local-path={tmp_path}")
    assert broken.code == 1
    assert "damaged snapshot" in broken.stderr
    assert list(tmp_path.iterdir()) == []


RELEASED = str(Path(__file__).parents[2] / "formats/v1/archive.snap")


def test_decode_prints_every_record_but_no_generated_key(lictor):
    done = lictor("snapshot", "decode", RELEASED)
    lines = [json.loads(line) for line in done.stdout.splitlines()]
    assert (done.code, lines[0]["Type"]) == (0, "SnapshotHeader")
    assert {"Register", "KVS", "ACLToken", "ConfigEntry"} <= {line["Type"] for line in lines}
    signers = [line["Data"] for line in lines if line["Type"] == "ConnectCAProviderState"]
    assert signers
    assert "PRIVATE KEY" not in json.dumps(signers)


def test_inspect_groups_keys_by_prefix(lictor):
    lines = map(json.loads, lictor("snapshot", "decode", RELEASED).stdout.splitlines())
    keys = [line["Data"]["Key"] for line in lines if line["Type"] == "KVS"]

    def groups(*flags):
        shown = json.loads(lictor("snapshot", "inspect", "-format=json", *flags, RELEASED).stdout)
        return {each["Name"]: each["Count"] for each in shown["StatsKV"]}

    assert groups("-kvdetails", "-kvdepth=0") == dict.fromkeys(keys, 1)
    top = next(key for key in keys if "/" in key).split("/")[0]
    count = sum(key.startswith(f"{top}/") for key in keys)
    assert groups("-kvdepth=1", f"-kvfilter={top}/") == {top: count}
    table = lictor("snapshot", "inspect", "-kvdetails", RELEASED).stdout
    assert table.splitlines()[-1].split()[:2] == ["Total", str(len(keys))]


def test_an_unreadable_state_is_one_line(lictor, tmp_path):
    (tmp_path / "x.snap").write_bytes(archive())
    done = lictor("snapshot", "decode", str(tmp_path / "x.snap"))
    assert (done.code, done.stdout, done.stderr) == (1, "", Mentions("not an intact snapshot"))
