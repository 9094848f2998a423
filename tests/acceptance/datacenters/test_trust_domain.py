"""Leaves of a primary and a secondary datacenter in real handshakes, across a root rotation."""

import asyncio
import socket
import ssl
import subprocess
from contextlib import ExitStack, closing

import pytest
from support import processes
from support.envoy import Envoy, xds_arguments
from support.polling import wait_for
from support.processes import MESH, free_port
from support.sidecars import ALWAYS_PASSING, Application, Sidecar

from lictor.connect.client import join

pytestmark = [pytest.mark.acceptance, pytest.mark.slow]

OTHER = {"dc1": "dc2", "dc2": "dc1"}


def start_both(stack, directory):
    agents = {}
    for name in OTHER:
        words = [MESH, f"-datacenter={name}", '-hcl=primary_datacenter = "dc1"']
        words += [f"-retry-join-wan=127.0.0.1:{it.ports.serf_wan}" for it in agents.values()]
        arguments = [*words, *xds_arguments()]
        agents[name] = processes.lictor(directory / name, name=name, arguments=arguments)
        stack.callback(agents[name].kill)
        agents[name].start()
    return agents


def start_service(stack, agent, plane):
    """A service that sends its datacenter's name; return its upstream's port to the other one."""
    name, port = agent.name, free_port()
    application = stack.enter_context(closing(Application(lambda it: it.sendall(name.encode()))))
    upstream = {"DestinationName": "app", "Datacenter": OTHER[name], "LocalBindPort": port}
    proxy = {"Upstreams": [upstream], "Config": {"bind_address": "127.0.0.1"}}
    sidecar = {"Port": free_port(), "Checks": ALWAYS_PASSING, "Proxy": proxy}
    service = {"Name": "app", "Port": application.port, "Connect": {"SidecarService": sidecar}}
    agent.put("/v1/agent/service/register", service)
    stack.callback(plane(agent, ["-sidecar-for=app"], agent.directory).launch().stop)
    return port


def answer(port):
    try:
        with socket.create_connection(("127.0.0.1", port), 10) as connection:
            return connection.recv(3).decode()
    except OSError:
        return ""


async def native_answer(agent, service):
    async with join(service, agent.url) as native:
        reader, writer = await native.dial("app", datacenter=OTHER[agent.name])
        with closing(writer):
            return (await reader.read(3)).decode()


def context_with_leaf(agent, path):
    leaf = agent.get("/v1/agent/connect/ca/leaf/caller")
    path.write_text(leaf["CertPEM"] + leaf["PrivateKeyPEM"])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # only the callee decides
    context.load_cert_chain(path)
    return context


def is_served(context, port):
    try:
        with context.wrap_socket(socket.create_connection(("127.0.0.1", port), 10)) as connection:
            return bool(connection.recv(3))
    except OSError:
        return False


def rotate_under_traffic(agents, upstreams, callees, directory):
    def both_cross():
        return {name: answer(port) for name, port in upstreams.items()} == OTHER

    def natives_cross(service):
        return {n: asyncio.run(native_answer(it, service)) for n, it in agents.items()} == OTHER

    def served(contexts):
        return {is_served(context, port) for context in contexts for port in callees}

    old = [context_with_leaf(it, directory / "old.pem") for it in agents.values()]
    wait_for("connections", lambda: served(old) == {True} and all(both_cross() for _ in range(8)))
    assert natives_cross("before")
    words = ["operator", "rotate", "mesh-root", "-timeout=3m", f"-http-addr={agents['dc2'].url}"]
    with subprocess.Popen([*processes.lictor_command(), *words]) as command:

        def has_ended():
            assert both_cross()
            return command.poll() is not None

        wait_for("the rotation", has_ended, seconds=240, interval=0.2)
    assert command.returncode == 0
    wait_for("refusals", lambda: served(old) == {False})
    assert served([context_with_leaf(it, directory / "new.pem") for it in agents.values()]) == {
        True
    }
    assert both_cross()
    assert natives_cross("after")


@pytest.mark.needs_envoy
def test_both_data_planes_and_a_native_service_refuse_the_leaves_of_a_retired_root(tmp_path):
    async def greet(_reader, writer, *_):
        writer.write(b"own")
        await writer.drain()
        writer.close()

    async def beside_a_native_service(port):
        async with join("native", agents["dc1"].url) as native:
            await native.serve(greet, "127.0.0.1", port)
            callees = [*sidecars, port]
            await asyncio.to_thread(rotate_under_traffic, agents, upstreams, callees, tmp_path)

    with ExitStack() as stack:
        agents, planes = start_both(stack, tmp_path), {"dc1": Sidecar, "dc2": Envoy}
        upstreams = {name: start_service(stack, it, planes[name]) for name, it in agents.items()}
        sidecars = [it.get("/v1/agent/service/app-sidecar-proxy")["Port"] for it in agents.values()]
        asyncio.run(beside_a_native_service(free_port()))
