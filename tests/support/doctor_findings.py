"""Reads the doctor's findings in a simulated cluster."""

import pytest

from .polling import eventually

SAFE = {
    "encrypt": "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s=",
    "http_config.allow_write_http_from": ["10.0.0.0/8"],
    "connect.enabled": True,
    "autopilot.cleanup_dead_servers": False,
}


async def findings(cluster, at="s0"):
    checks = (await cluster.get(at, "/v1/lictor/doctor"))["Checks"]
    return {check["Code"]: check["Findings"] for check in checks if check["Findings"]}


async def finds(cluster, *codes, at="s0"):
    """Wait until exactly ``codes`` have findings; return those of the first."""
    found = {}

    async def exactly():
        found.clear()
        found.update(await findings(cluster, at))
        return set(found) == set(codes)

    try:
        await eventually(exactly, interval=1.0)
    except AssertionError:
        pytest.fail(f"expected {codes}, found {found}")
    assert all(each["Cause"] and each["Fix"] for listed in found.values() for each in listed)
    return found[codes[0]] if codes else []


async def put(cluster, path, body):
    await cluster.call("s0", "PUT", f"/v1/{path}", body)


async def intend(cluster, source, destination, action):
    sources = [{"Name": source, "Action": action}]
    entry = {"Kind": "service-intentions", "Name": destination, "Sources": sources}
    await put(cluster, "config", entry)
