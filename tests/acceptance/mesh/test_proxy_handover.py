"""``-replace``: a sidecar or node proxy takes the listeners of the running one."""

import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest
from support import processes
from support.agent_pair import has_root, running
from support.node_proxy import NodeProxy
from support.processes import MESH, free_port
from support.sidecars import (
    TIMEOUT,
    Sidecar,
    application,
    dial,
    ends,
    forget_intention,
    intend,
    register,
    wait_for_echo,
)

pytestmark = [pytest.mark.acceptance, pytest.mark.needs_linux]


@pytest.fixture(scope="module")
def shared_agent(tmp_path_factory):
    yield from running(processes.lictor, tmp_path_factory.mktemp("agent"), MESH, ready=has_root)


@pytest.fixture
def agent(shared_agent):
    yield shared_agent
    for name, service in shared_agent.get("/v1/agent/services").items():
        if not service.get("Kind"):
            shared_agent.put(f"/v1/agent/service/deregister/{name}")


@pytest.fixture(scope="module")
def app():
    with application() as served:
        yield served.port


@pytest.fixture
def launch(tmp_path_factory):
    """Starts proxies with one admin address, and each with its own log."""
    admin, started = free_port(), []

    def start(kind, agent, *flags, **options):
        proxy = kind(agent, flags, tmp_path_factory.mktemp("proxy"), admin=admin, **options)
        started.append(proxy.launch())
        stack.callback(proxy.stop)
        return proxy

    with ExitStack() as stack:
        yield start
    for each in started:
        assert "Traceback" not in each.log_path.read_text(), each.log()


def until_logged(proxy, text):
    proxy.until(lambda: text in proxy.log_path.read_text(), text)
    return proxy


def echoes(connected):
    connected.sendall(b"x")
    return connected.recv(1) == b"x"


def call(port):
    with dial(port) as connected:
        return echoes(connected)


@contextmanager
def always(*conditions):
    """Check each condition over and over, in a thread of its own."""
    done = threading.Event()

    def repeat(condition):
        while not done.wait(0.02):
            assert condition()
        assert condition()

    with ThreadPoolExecutor(len(conditions)) as pool:
        results = [pool.submit(repeat, each) for each in conditions]
        try:
            yield
        finally:
            done.set()
    for each in results:
        each.result()


@pytest.mark.parametrize(("kind", "flags"), [(Sidecar, ["-sidecar-for=web"]), (NodeProxy, [])])
def test_replacements_fail_no_call_and_a_deny_reaches_an_old_connection(
    agent, app, launch, kind, flags
):
    port = free_port()
    register(agent, "web", app, upstreams={"web": port})
    first = launch(kind, agent, *flags, "-workers=2", "-drain-timeout=100ms")
    first.start()
    wait_for_echo(port, "traffic", seconds=TIMEOUT)
    with dial(port) as pooled:
        assert echoes(pooled)
        with always(lambda: call(port), lambda: first.status()["Ready"], lambda: echoes(pooled)):
            second = until_logged(launch(kind, agent, *flags, "-replace"), "took over")
            third = launch(kind, agent, *flags, "-replace", "-workers=3")
            assert second.process.wait(TIMEOUT) == 0
            assert all(call(port) for _ in range(16))
        intend(agent, "web", "web", "deny")
        try:
            assert ends(pooled)
        finally:
            forget_intention(agent, "web", "web")
    assert first.process.wait(TIMEOUT) == 0
    assert "cannot serve" not in third.log_path.read_text()
    for worker in third.workers()[1:]:
        os.kill(worker, signal.SIGKILL)
    wait_for_echo(port, "traffic", seconds=TIMEOUT)
    third.start()
    assert third.stop() == 0
    with pytest.raises(ConnectionRefusedError):
        dial(port)


def test_an_instance_replaces_another_at_one_upstream_port(agent, app, launch):
    port = free_port()
    register(agent, "db", app)
    register(agent, "shop", app, instance="shop-1", upstreams={"db": port})
    proxy = launch(NodeProxy, agent, "-drain-timeout=100ms")
    wait_for_echo(port, "traffic", seconds=TIMEOUT)
    with dial(port) as pooled:
        with always(lambda: call(port), lambda: echoes(pooled)):
            register(agent, "shop", app, instance="shop-2", upstreams={"db": port})
            proxy.until_ready("shop-2")
            for old, new in (("shop-1", "shop-3"), ("shop-2", "shop-4")):
                register(agent, "shop", app, instance=new, upstreams={"db": port})
                agent.put(f"/v1/agent/service/deregister/{old}")
                proxy.until(lambda gone=old: not proxy.status_of(gone), "its removal")
        for each in ("shop-3", "shop-4"):
            agent.put(f"/v1/agent/service/deregister/{each}")
        assert ends(pooled)
