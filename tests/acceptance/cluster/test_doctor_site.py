"""The doctor on the reference site as processes: the faults that need real files and proxies."""

import asyncio
import socket
from contextlib import asynccontextmanager, suppress
from http.client import HTTPException

import pytest
from support.doctor_faults import (
    checks,
    entries,
    entry,
    quiet,
    registered,
    until_healthy,
    until_named,
)
from support.envoy import get
from support.site.base import on_site
from support.site.processes import ProcessSite

pytestmark = pytest.mark.needs_envoy

PLANES = {"envoy": True, "builtin": False}
"""Whether each is Envoy. A finding needs several reports, so both planes wait together."""


async def unwritable_audit_file(site, path):
    """The error is logged in a thread, and the agent's own output has no warnings."""
    site.overrides["s0"] = {"history.audit_file": str(path), "log_level": "error"}
    await site.restart("s0")
    path.unlink()
    path.mkdir()
    await site.api("c0", "shop").put("/v1/kv/shop/audited", "1")
    await until_named(site, "agent-keeps-logging", "s0", "audit file not written", at="c0")
    assert "audit" not in str((await checks(site, "c0", "shop"))["agent-keeps-logging"])
    path.rmdir()


@asynccontextmanager
async def extra_proxy(site, service, rules, *flags, is_envoy):
    """Register ``service`` on ``c0``, and run its proxy with a token of ``rules``; yield that."""
    api, name = site.api("c0", "management"), service["Name"]
    await api.put("/v1/acl/policy", {"Name": name, "Rules": rules})
    token = await api.put("/v1/acl/token", {"Policies": [{"Name": name}]})
    (directory := site.directory / name).mkdir()
    async with registered(site, "c0", service):
        proxy = site.new_proxy("c0", token["SecretID"], directory, *flags, is_envoy=is_envoy)
        proxy.launch()
        try:
            yield token
        finally:
            await asyncio.to_thread(proxy.kill if is_envoy else proxy.stop)


async def weak_then_deleted_token(site, name, *, is_envoy):
    """It may not read one upstream, nor the node of another."""
    upstreams = [
        {"DestinationName": each, "LocalBindPort": site.port(f"{name} {each}")}
        for each in ("shop-api", "bank-api")
    ]
    proxy = {"Upstreams": upstreams, "Config": {"bind_address": "127.0.0.1"}}
    sidecar = {"Port": site.port(f"{name} sidecar"), "Proxy": proxy}
    service = {"Name": name, "Port": site.port(name), "Connect": {"SidecarService": sidecar}}
    rules = f"""
        service_prefix "{name}" {{ policy = "write" }}
        service_prefix "shop-" {{ policy = "read" }}
        node "c0" {{ policy = "read" }}
    """
    flag = f"-sidecar-for={name}"
    async with extra_proxy(site, service, rules, flag, is_envoy=is_envoy) as token:
        await until_named(site, "proxy-token-denied", name, "shop-api", "bank-api")
        await site.api("s0", "management").request("DELETE", f"/v1/acl/token/{token['AccessorID']}")
        await until_named(site, "agent-keeps-logging", "proxy token refused", name)


async def taken_port(site, name, *, is_envoy):
    with socket.create_server(("127.0.0.1", 0)) as rival:
        upstream = {"DestinationName": name, "LocalBindPort": rival.getsockname()[1]}
        proxy = {"Upstreams": [upstream], "Config": {"bind_address": "127.0.0.1"}}
        sidecar = {"Port": site.port(f"{name} sidecar"), "Proxy": proxy}
        service = {"Name": name, "Port": site.port(name), "Connect": {"SidecarService": sidecar}}
        rules = f'service_prefix "{name}" {{ policy = "write" }} node "c0" {{ policy = "read" }}'
        async with extra_proxy(site, service, rules, f"-sidecar-for={name}", is_envoy=is_envoy):
            await until_named(site, "proxy-rejected-config", name, "already in use")


async def unwritable_linked_service(site):
    service = {"Name": "exit", "Kind": "terminating-gateway", "Address": "127.0.0.1"}
    service["Port"] = site.port("exit")
    rules = """
        service "exit" { policy = "write" }
        service_prefix "" { policy = "read" }
        node_prefix "" { policy = "read" }
    """
    flags = ("-gateway=terminating", "-proxy-id=exit", "-service=exit")
    async with (
        entries(site, entry("terminating-gateway", "exit", Services=[{"Name": "billing"}])),
        extra_proxy(site, service, rules, *flags, is_envoy=True),
    ):
        await until_named(site, "proxy-token-denied", "c0/exit", "billing")


async def wrong_local_port(site, name, protocol, *, is_envoy):
    """A service calls itself through its sidecar, and nothing listens at its port."""
    port = site.port(f"{name} upstream")
    proxy = {"Upstreams": [{"DestinationName": name, "LocalBindPort": port}]}
    proxy["Config"] = {"bind_address": "127.0.0.1"}
    check = {"Name": "up", "TTL": "1h", "Status": "passing"}
    sidecar = {"Port": site.port(f"{name} sidecar"), "Proxy": proxy, "Checks": [check]}
    service = {"Name": name, "Port": site.port(name), "Connect": {"SidecarService": sidecar}}
    rules = f'service_prefix "{name}" {{ policy = "write" }} node "c0" {{ policy = "read" }}'
    defaults = entry("service-defaults", name, Protocol=protocol)
    allowed = entry("service-intentions", name, Sources=[{"Name": name, "Action": "allow"}])

    async def call():
        for _ in range(1000):
            with suppress(OSError, HTTPException):
                await asyncio.to_thread(get, port, "/")
            await asyncio.sleep(0.25)

    async with (
        entries(site, defaults, allowed),
        extra_proxy(site, service, rules, f"-sidecar-for={name}", is_envoy=is_envoy),
    ):
        calling = asyncio.create_task(call())
        try:
            await until_named(site, "traffic-failing", f"{name} => {name}")
        finally:
            calling.cancel()


@pytest.fixture(scope="module")
def own_site(tmp_path_factory):
    with ProcessSite(tmp_path_factory.mktemp("site"), servers=("s0",), workloads=False) as site:
        yield site


@on_site
async def test_a_token_that_is_too_weak_or_deleted_is_named(own_site):
    async with asyncio.TaskGroup() as group:
        group.create_task(unwritable_linked_service(own_site))
        for plane, is_envoy in PLANES.items():
            group.create_task(weak_then_deleted_token(own_site, f"weak-{plane}", is_envoy=is_envoy))


@on_site
async def test_a_wrong_local_port_is_named(own_site):
    async with asyncio.TaskGroup() as group:
        for plane, is_envoy in PLANES.items():
            for protocol in ("http", "tcp"):
                name = f"{protocol}-{plane}"
                group.create_task(wrong_local_port(own_site, name, protocol, is_envoy=is_envoy))


@on_site
async def test_a_port_that_is_taken_is_named(own_site):
    async with asyncio.TaskGroup() as group:
        for plane, is_envoy in PLANES.items():
            group.create_task(taken_port(own_site, f"taken-{plane}", is_envoy=is_envoy))


@on_site
async def test_a_logged_fault_is_named(own_site, tmp_path):
    await unwritable_audit_file(own_site, tmp_path / "audit.jsonl")


@pytest.mark.release
@pytest.mark.alone
def test_the_whole_site_is_healthy_before_a_fault_and_after_its_repair(tmp_path):
    with ProcessSite(tmp_path) as site:
        for name in ("shop-mail", "bank-rates"):
            site.run(until_named(site, "instance-open", name, "0.0.0.0"))
        site.run(until_named(site, "protocol-mismatch", "bank-rates"))
        declared = entry("service-defaults", "bank-rates", Protocol="http")
        site.run(site.api("c0", "bank").put("/v1/config", declared))
        site.run(quiet(site))
        site.run(until_healthy(site))
        site.run(unwritable_audit_file(site, tmp_path / "audit.jsonl"))
        site.run(until_healthy(site))
