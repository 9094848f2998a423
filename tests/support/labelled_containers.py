"""Entries of a Docker engine's list for the containers of a Compose project."""

import msgspec

from lictor.sync.docker.containers import Config, Container, Listing
from support.fake_docker import container

TCP = {"mesh": "tcp"}


def app(
    name, lictor=TCP, at="a:2", ports=None, project="shop", start="1", by_compose=True, **fields
):
    """``at`` has a network and the last number of the address in it, for each network."""
    networks = {
        it[0]: {"NetworkID": it[0], "IPAddress": f"10.0.{ord(it[0])}.{it[2:]}", "EndpointID": start}
        for it in at.split()
    }
    labels = {"com.docker.compose.project": project, "com.docker.compose.service": name[:-2]}
    labels |= {"com.docker.compose.config-hash": "1"} if by_compose else {}
    ports = {80: 0} if ports is None else ports
    entry = container(name, lictor, labels=labels, ports=ports, **fields)
    return msgspec.convert(entry | {"NetworkSettings": {"Networks": networks}}, Container)


def exposed(entry):
    return {f"{binding.private_port}/tcp": {} for binding in entry.ports}


def listing(containers):
    configs = {it.id: Config(image="app", exposed_ports=exposed(it)) for it in containers}
    return Listing(list(containers), configs, set(), {}, dict.fromkeys(configs, 7))
