"""``limits.http_max_request_body_size``."""

from support.simulated_cluster import simulated


@simulated(1, **{"limits.http_max_request_body_size": 100})
async def test_the_limit_applies_to_bodies_except_values(cluster):
    for size, status in ((10, 200), (100, 413)):
        body = {"Name": "x" * size}
        assert await cluster.status("s0", "PUT", "/v1/agent/service/register", body) == status
    assert await cluster.writes("s0", "k", b"x" * 200)
