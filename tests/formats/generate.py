"""Writes the fixtures of a format version with the Lictor that this interpreter imports.

    PYTHONPATH=tests python -m formats.generate next    # samples for new wire types and fields
    PYTHONPATH=tests python -m formats.generate v14     # everything, under a release's interpreter

See docs/reference/formats.md.
"""

from __future__ import annotations

import argparse
import base64
import json
import shutil
import tarfile
import tempfile
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path

import msgspec.inspect as types

from lictor.daemon.rpc_port import RAFT, RPC
from lictor.raft.transport.frames import encode_control
from lictor.raft.transport.handshake import RAFT_VERSIONS
from lictor.registry.rpc import codec as rpc_codec
from lictor.registry.rpc import versions as rpc_versions

from .agents import GOSSIP_KEY, agents, anonymous, send, tables
from .host_files import managed_hosts, takeover_files
from .population import CLIENT_READS, SERVER_READS, populate
from .samples import FIXTURES, Sampler, decoded, goals_met, goals_of, stored_samples, type_of
from .values import describe
from .wire_types import FORMATS, handshake_peer, valid

UNRELEASED = "next"

STORED = (
    *("log-entry", "consul-changes", "raft-change", "raft-configuration"),
    *("snapshot-frame", "table", "file"),
)
"""The groups of formats that a log, a snapshot or an agent's file holds."""

UNFILLED_TABLES = (
    *("primary-identity", "replication", "replication-parts", "ca-domains", "token-versions"),
    *("hosts", "host-*", "invitations", "removed-keys"),
    *("promotion", "migration", "migration-*", "node-owners"),
    "cluster-format",
)
"""Patterns of the tables that need another datacenter, managed hosts, a migration or a format hold.

The fixture cluster leaves them empty. A test requires rows of each in ``wire.jsonl``.
"""


def wire_samples(existing: list[dict]) -> Iterator[dict]:
    """Samples of every format, type and field that ``existing`` has none of."""
    met = {goal for each in existing for goal in goals_met(decoded(each), type_of(each["format"]))}
    sampled = {each["format"] for each in existing}
    sampler = Sampler(met)
    for name in FORMATS:
        kind = type_of(name)
        while name not in sampled or sampler.is_wanted(kind):
            before = len(met)
            value = valid(sampler.build(kind))
            met.update(goals_met(value, kind))
            assert name not in sampled or len(met) > before, (name, goals_of(kind) - met)
            sampled.add(name)
            yield sample(name, value)
        if isinstance(kind, types.UnionType) and kind.includes_none and not existing:
            yield sample(name, None)


def sample(name: str, value) -> dict:
    return {"format": name, "value": describe(value), "bytes": FORMATS[name].encode(value).hex()}


def handshakes() -> Iterator[dict]:
    """A whole handshake of each purpose, with the gossip key of the data directories."""
    for purpose, versions in ((RAFT, RAFT_VERSIONS), (RPC, rpc_versions.VERSIONS)):
        peer = handshake_peer(purpose, "dc1", base64.b64decode(GOSSIP_KEY))
        peer.versions = versions
        opening, accepting = peer.open(), peer.accept()
        challenge = accepting.answer(opening.hello)
        proof = opening.answer(challenge)
        messages = {"hello": opening.hello, "challenge": challenge, "proof": proof}
        messages["welcome"] = accepting.answer(proof)
        yield {
            "purpose": purpose,
            "preface": rpc_codec.PREFACE.hex() if purpose == RPC else "",
            "versions": list(versions),
            **{name: encode_control(control).hex() for name, control in messages.items()},
        }


def errors() -> dict:
    """By tag: the frame that reports the error, and the tags of the errors that it is one of."""
    return {
        tag: {
            "bytes": FORMATS["rpc-outcome"].encode(rpc_codec.failed(kind("the reason"))).hex(),
            "is": sorted(
                other for other, base in rpc_codec.KINDS.items() if issubclass(kind, base)
            ),
        }
        for tag, kind in rpc_codec.KINDS.items()
    }


def write_data_directories(target: Path) -> None:
    with tempfile.TemporaryDirectory() as scratch, agents(Path(scratch)) as (server, client):
        populate(server, client)
        responses = {
            "server": {path: send(server, "GET", path).json() for path in SERVER_READS},
            "client": {path: send(client, "GET", path, token="").json() for path in CLIENT_READS},
        }
        archive = send(server, "GET", "/v1/snapshot").body
        server.kill()
        client.kill()
        assert (server.data_dir / "raft" / "raft.db-wal").stat().st_size
        assert any((server.data_dir / "raft" / "snapshots").iterdir())
        for role, agent in (("server", server), ("client", client)):
            with tarfile.open(target / f"{role}.tar.gz", "w:gz") as packed:
                packed.add(agent.data_dir, "data", filter=anonymous)
    rows = tables(archive)
    empty = {name for name in rows if not rows[name]}
    exempt = {name for name in rows if any(fnmatchcase(name, it) for it in UNFILLED_TABLES)}
    assert empty <= exempt, empty - exempt
    (target / "archive.snap").write_bytes(archive)
    write_json(target / "tables.json", rows)
    write_json(target / "responses.json", responses)


def keep_only_stored(folder: Path) -> None:
    """Delete what an earlier release only sent: no agent talks to that release."""
    for name in ("handshakes.json", "errors.json"):
        (folder / name).unlink(missing_ok=True)
    samples = folder / "wire.jsonl"
    lines = samples.read_text().splitlines(keepends=True)
    kept = (line for line in lines if json.loads(line)["format"].partition("/")[0] in STORED)
    samples.write_text("".join(kept))


def write_json(path: Path, content) -> None:
    path.write_text(json.dumps(content, indent=1) + "\n")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("version", help=f"v<format>, v<format>-rpc<protocol>, or {UNRELEASED}")
    version = parser.parse_args().version
    target = FIXTURES / version
    if version != UNRELEASED and target.exists():
        parser.error(f"{version} is released, and is not written again")
    samples = list(wire_samples(stored_samples("v*") if version == UNRELEASED else []))
    with tempfile.TemporaryDirectory() as scratch:  # a failure leaves no partial folder
        staged = Path(scratch) / version
        staged.mkdir()
        (staged / "wire.jsonl").write_text("".join(json.dumps(each) + "\n" for each in samples))
        if version != UNRELEASED:
            write_json(staged / "handshakes.json", list(handshakes()))
            write_json(staged / "errors.json", errors())
            write_json(staged / "takeover.json", takeover_files())
            write_json(staged / "hosts.json", managed_hosts())
            write_data_directories(staged)
            for earlier in FIXTURES.glob("v*/"):
                keep_only_stored(earlier)
        shutil.copytree(staged, target, dirs_exist_ok=True)
    print(f"{len(samples)} wire samples in {target.name}")


if __name__ == "__main__":
    main()
