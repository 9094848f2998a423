"""``?path-rest`` reaches the names that no path can hold, and nothing else."""

from urllib.parse import quote

import pytest
from support.memory_server import MemoryAgent

from lictor.registry.model.commands.kv import SetKey


@pytest.mark.parametrize("rest", ["..", ".", "a//b", "/a", "a/../b", "a\nb", "\u200b"])
async def test_a_key_is_read_by_its_exact_name(rest):
    async with MemoryAgent() as agent:
        for key in ("b", "a/b", "in/b", "in/a/b", rest, f"in/{rest}"):
            agent.server.apply(SetKey(key, key.encode()))
        for folder in ("", "in/"):
            found = await agent.get(f"/v1/kv/{folder}(rest)?raw&path-rest={quote(rest)}")
            assert found.text == folder + rest


@pytest.mark.parametrize(
    ("method", "target", "status"),
    [
        ("GET", "/v1/kv/(rest)?path-rest=secret/a", 400),
        ("GET", "/v1/kv/(rest)?path-rest=", 400),
        ("GET", "/v1/kv/a?path-rest=..", 400),
        ("GET", "/v1/kv/a(rest)?path-rest=/..", 400),
        ("GET", "/v1/kv/(rest)?path-rest=blocked//a", 403),
        ("PUT", "/v1/kv/(rest)?path-rest=..", 400),
        ("GET", "/v1/internal/ui/metrics-proxy/(rest)?path-rest=..", 400),
    ],
)
async def test_any_other_use_is_refused(method, target, status):
    async with MemoryAgent(blocked_prefixes=("/v1/kv/blocked",)) as agent:
        assert (await agent.request(method, target)).status == status
