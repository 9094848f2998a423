"""``deploy/mesh.yml`` repeats ``deploy/lictor.yml``, and differs only in the agent's address."""

from pathlib import Path

import yaml

DEPLOY = Path(__file__).parents[2] / "deploy"


def test_mesh_yml_is_lictor_yml_with_the_agent_in_the_default_network():
    base, mesh = (
        yaml.safe_load((DEPLOY / name).read_bytes()) for name in ("lictor.yml", "mesh.yml")
    )
    agent = mesh["services"]["lictor"]
    del (
        mesh["networks"]["default"],
        agent["networks"]["default"],
        agent["environment"]["LICTOR_NET"],
    )
    agent["networks"] = list(agent["networks"])
    assert mesh == base
