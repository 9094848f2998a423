"""The warnings about a config entry describe the state after its write."""

from support.simulated_cluster import simulated


@simulated(3, **{"connect.enabled": True})
async def test_a_follower_warns_about_an_entry_that_it_has_not_applied_yet(cluster):
    follower = await cluster.follower()
    for number in range(10):
        entry = {"Kind": "service-defaults", "Name": f"db{number}", "ExternalSNI": "a.example"}
        response = await cluster.response(follower, "PUT", "/v1/config", entry)
        assert "ExternalSNI" in response.headers["x-lictor-warnings"]


@simulated(1, **{"connect.enabled": True})
async def test_an_ingress_listener_without_a_port_gets_a_warning(cluster):
    for port in ({}, {"Port": 8080}):
        listeners = [{"Services": [{"Name": "db"}], **port}]
        entry = {"Kind": "ingress-gateway", "Name": "edge", "Listeners": listeners}
        response = await cluster.response(await cluster.leader(), "PUT", "/v1/config", entry)
        assert ("Port" in response.headers.get("x-lictor-warnings", "")) == (not port)
