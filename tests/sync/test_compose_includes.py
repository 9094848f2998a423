"""``mesh.yml`` and ``host.yml`` repeat ``deploy/lictor.yml``, with one change each."""

from pathlib import Path

import yaml

DEPLOY = Path(__file__).parents[2] / "deploy"


def load(name):
    return yaml.safe_load((DEPLOY / name).read_bytes())


def test_mesh_yml_is_lictor_yml_with_the_agent_in_the_default_network():
    base, mesh = load("lictor.yml"), load("mesh.yml")
    agent = mesh["services"]["lictor"]
    del (
        mesh["networks"]["default"],
        agent["networks"]["default"],
        agent["environment"]["LICTOR_NET"],
    )
    agent["networks"] = list(agent["networks"])
    assert mesh == base


def test_host_yml_is_lictor_yml_for_all_projects():
    base, host = load("lictor.yml"), load("host.yml")
    for_one, for_all = (
        set(it["services"]["lictor-sync"].pop("command").split()) for it in (base, host)
    )
    assert {flag.partition("=")[0] for flag in for_one - for_all} == {"-project", "-network"}
    assert for_all - for_one == {"-project-names"}
    assert host == base | {"name": "lictor"}


def test_the_agent_brings_up_the_others_and_only_the_sync_has_the_engine():
    services = load("lictor.yml")["services"]
    assert {"lictor", *services["lictor"]["depends_on"]} == services.keys()
    assert [name for name in services if "docker.sock" in str(services[name])] == ["lictor-sync"]
