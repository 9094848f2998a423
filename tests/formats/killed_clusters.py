"""Writes ``killed/COMMIT.tar.xz``: the data of three servers and a client agent of that release.

    PYTHONPATH=tests python -m formats.killed_clusters COMMIT [LATER_COMMIT]

The log is never compacted, so it has every command. A release that can hold its format does. With
``LATER_COMMIT``, that release then starts on the held data, and writes more. Beside the data
directories are a snapshot from just before the kill, and what the client agent answered.
"""

from __future__ import annotations

import argparse
import json
import tarfile
from base64 import b64encode
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from support.releases import FORMAT_OF, export, python_of

from lictor.registry.model.format_hold import MARK, MARKED_FORMAT

from . import population
from .agents import HOSTS, PORTS, SERVER, agents, anonymous, send, wait_for
from .samples import FIXTURES

FOLDER = FIXTURES / "killed"
LEGACY_SECRET = "00000000-0000-4000-8000-000000000002"
"""A legacy token that may read the keys below ``app/``."""

LAST_WITH_LEGACY_ROUTES = 13
FIRST_WITH_TRACING = 10


def cluster_agents(directory: Path):
    return agents(directory, servers=3, raft_snapshot_threshold=100_000)


def launch(members, commit: str, scratch: Path) -> None:
    export(commit, source := scratch / commit)
    for agent in members:
        agent.command = [*python_of(source), "-m", "lictor.cli.main"]
        agent.arguments = [*agent.arguments, f"-retry-join={HOSTS[SERVER]}:{PORTS.serf_lan}"]
        agent.launch()


def wait_for_voters(server) -> None:
    wait_for(
        server,
        "/v1/operator/raft/configuration",
        lambda found: [peer["Voter"] for peer in found["Servers"]] == [True] * 3,
    )


def hold(server, version: int) -> None:
    if version > MARKED_FORMAT:
        send(server, "PUT", "/v1/lictor/operator/format", {"Hold": True})
    elif version == MARKED_FORMAT:
        path = "/v1/operator/autopilot/configuration"
        send(server, "PUT", path, send(server, "GET", path).json() | {"UpgradeVersionTag": MARK})


def without_tracing(value):
    """Config entries without the fields that came with format 10."""
    if isinstance(value, list):
        return list(map(without_tracing, value))
    if not isinstance(value, dict):
        return value
    later = {"Tracing", "RetryBudget"}
    return {key: without_tracing(part) for key, part in value.items() if key not in later}


def fill(server, client, version: int) -> None:
    population.bootstrap(server)
    wait_for_voters(server)
    population.fill_catalog(server)
    hold(server, version)
    entries = population.CONFIG_ENTRIES
    population.fill_mesh(
        server, without_tracing(entries) if version < FIRST_WITH_TRACING else entries
    )
    population.fill_client(client, population.fill_acl(server))
    population.rotate_gossip_key(server)
    if version <= LAST_WITH_LEGACY_ROUTES:
        rules = 'key "app/" { policy = "read" }'
        send(server, "PUT", "/v1/acl/create", {"ID": LEGACY_SECRET, "Name": "old", "Rules": rules})
    wait_for(server, "/v1/lictor/flows")
    wait_for(server, "/v1/coordinate/node/shop-1")
    wait_for(server, "/v1/health/checks/cart", lambda found: len(found) >= 2)


def change(server, name: str) -> None:
    """Create, update and delete records whose names begin with ``name``."""
    put, delete = partial(send, server, "PUT"), partial(send, server, "DELETE")
    node = {"Node": f"{name}-node", "Address": "192.0.2.7"}
    for service in ("plain", "gone"):
        put("/v1/catalog/register", node | {"Service": {"Service": f"{name}-{service}"}})
    put("/v1/catalog/deregister", {"Node": node["Node"], "ServiceID": f"{name}-gone"})

    every_service = {"Services": [{"Name": "*"}]}
    listener = {"Port": 8080, "Protocol": "http"} | every_service
    put("/v1/config", {"Kind": "ingress-gateway", "Name": f"{name}-in", "Listeners": [listener]})
    put("/v1/config", {"Kind": "terminating-gateway", "Name": f"{name}-out"} | every_service)
    put("/v1/config", {"Kind": "service-resolver", "Name": f"{name}-gone"})
    delete(f"/v1/config/service-resolver/{name}-gone")

    for key in ("kept", "kept", "gone/a", "gone/b"):
        put(f"/v1/kv/app/{name}/{key}?flags=7", key)
    delete(f"/v1/kv/app/{name}/gone?recurse")
    value = b64encode(bytes(range(256))).decode()
    put("/v1/txn", [{"KV": {"Verb": "cas", "Key": f"app/{name}/txn", "Value": value, "Index": 0}}])
    session = put("/v1/session/create", {"Node": node["Node"], "NodeChecks": []}).json()["ID"]
    put(f"/v1/kv/app/{name}/lock?acquire={session}", "held")
    put(f"/v1/session/destroy/{session}")

    policy = put("/v1/acl/policy", {"Name": name, "Rules": 'operator = "read"'}).json()["ID"]
    put(f"/v1/acl/policy/{policy}", {"Name": name, "Rules": 'operator = "write"'})
    identities = [{"ServiceName": "web"}, {"ServiceName": "api"}]
    token = {"Policies": [{"ID": policy}], "ServiceIdentities": identities}
    put("/v1/acl/token", token)
    delete("/v1/acl/token/" + put("/v1/acl/token", token).json()["AccessorID"])


def write(commits: list[str], scratch: Path) -> None:
    with cluster_agents(scratch) as members:
        server, client, *_ = members
        for commit in commits:
            launch(members, commit, scratch)
            if commit == commits[0]:
                fill(server, client, FORMAT_OF[commit])
            wait_for(server, "/v1/kv/?keys&consistent")
            change(server, f"by-{commit}")
            wait_for(client, "/v1/agent/checks", lambda found: found["cart-tcp"]["Output"])
            answers = {
                path: send(client, "GET", path, token="").json() for path in population.CLIENT_READS
            }
            (scratch / "client.json").write_text(json.dumps(answers))
            (scratch / "archive.snap").write_bytes(send(server, "GET", "/v1/snapshot").body)
            for agent in members:
                agent.kill()
    FOLDER.mkdir(exist_ok=True)
    with tarfile.open(FOLDER / f"{'-'.join(commits)}.tar.xz", "w:xz") as packed:
        for name in ("archive.snap", "client.json", *(f"{agent.name}/data" for agent in members)):
            packed.add(scratch / name, name, filter=anonymous)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("commits", nargs="+", choices=FORMAT_OF, metavar="COMMIT")
    with TemporaryDirectory() as directory:
        write(parser.parse_args().commits, Path(directory))
