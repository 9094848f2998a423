import json

import pytest
from support.memory_server import MemoryAgent

LAUGHS = "a0: &a0 [x, x]\n" + "".join(f"a{n + 1}: &a{n + 1} [*a{n}, *a{n}]\n" for n in range(60))


@pytest.mark.parametrize(
    ("value", "error", "structured"),
    [
        ("a: 1\nb: [2]", "", True),
        ("a: !custom 1\n---\n- b", "", True),
        (LAUGHS, "", True),
        ("plain text", "", False),
        ("", "", False),
        ("a: 1\n b: 2", "line 2", False),
        ("a: *b", "*b", False),
        ("a: \0", "character", False),
    ],
    ids=range(8),
)
async def test_the_syntax_is_judged_and_nothing_is_written(value, error, structured):
    async with MemoryAgent() as agent:
        found = json.loads(
            (await agent.request("POST", "/v1/lictor/kv/yaml/a", value.encode())).body
        )
        assert (await agent.get("/v1/kv/a")).status == 404
    assert (bool(found["Error"]), found["Structured"]) == (bool(error), structured)
    assert error in found["Error"]


async def test_deep_nesting_is_refused():
    async with MemoryAgent() as agent:
        reply = await agent.request("POST", "/v1/lictor/kv/yaml/a", b"- " * 200_000)
    assert reply.status in {400, 413}
