"""The warnings about a config entry describe the state after its write."""

from support.simulated_cluster import simulated

from lictor.registry.config_entries.validation import read_entry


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


@simulated(1, **{"connect.enabled": True})
async def test_exposing_every_header_with_credentials_gets_a_warning(cluster):
    for credentials in (True, False):
        cors = {"AllowOrigins": ["https://a.test"], "ExposeHeaders": ["*"]}
        filters = {"CORS": cors | {"AllowCredentials": credentials}}
        rules = [{"Filters": filters, "Services": [{"Name": "web"}]}]
        entry = {"Kind": "http-route", "Name": "web", "Rules": rules}
        response = await cluster.response(await cluster.leader(), "PUT", "/v1/config", entry)
        assert ("ExposeHeaders" in response.headers.get("x-lictor-warnings", "")) == credentials


@simulated(1, **{"connect.enabled": True})
async def test_invalid_arguments_get_a_warning_or_are_refused_if_they_would_deny_all(cluster):
    async def write(**extension):
        fields = {"Name": "web", "EnvoyExtensions": [extension]}
        assert read_entry("service-defaults", fields).envoy_extensions  # as an import reads it
        entry = {"Kind": "service-defaults", **fields}
        return await cluster.response(await cluster.leader(), "PUT", "/v1/config", entry)

    valid = {"GrpcService": {"Target": {"URI": "localhost:9191"}}}
    for more in ({}, {"StatusOnEror": 503}, {"StatusOnError": 999}, {"GrpcService": None}):
        response = await write(Name="builtin/ext-authz", Arguments={"Config": valid | more})
        assert (response.status == 200) == (not more)
    lua = {"Name": "builtin/lua", "Arguments": {"Listener": "inbound", "scrpit": "-- a"}}
    assert (await write(**lua, Required=True)).status != 200
    assert "scrpit" in (await write(**lua)).headers["x-lictor-warnings"]
