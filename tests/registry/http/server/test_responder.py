"""The responses to writes."""

from __future__ import annotations

import gzip


async def test_a_boolean_result_is_encoded_as_each_request_asks(client):
    for _ in range(2):
        assert (await client.request("PUT", "/v1/kv/a", b"x")).body == b"true"
        assert (await client.request("PUT", "/v1/kv/a?cas=0", b"x")).body == b"false"
        assert (await client.request("PUT", "/v1/kv/a?pretty", b"x")).body == b"true\n"
        zipped = await client.request("PUT", "/v1/kv/a", b"x", headers={"Accept-Encoding": "gzip"})
        assert gzip.decompress(zipped.body) == b"true"
