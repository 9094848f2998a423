"""What newer web pages are drawn from, asked of a client agent."""

from support.newer_api import NODE, NODES, as_user, reading

UI = "/internal/ui"
WEB = f"{UI}/service-topology/web"
DECLARED = "proxy-registration"


def rule(user, source, destination, action="allow"):
    body = {"SourceName": source, "DestinationName": destination, "Action": action}
    return user.ask("POST", "/connect/intentions", body)


def ends(found):
    return [(each["Name"], each["Source"], each["Intention"]["Allowed"]) for each in found]


@as_user()
async def test_a_topology_follows_upstreams_and_gateways_through_their_chains(user):
    afar = {"DestinationName": "far", "Datacenter": "dc2"}
    await user.proxy(
        "web", "old", afar, {"DestinationName": "far", "DestinationType": "prepared_query"}
    )
    for name in ("db", "old", "far"):
        await user.proxy(name)
    await user.register("way", Kind="ingress-gateway")
    await user.entry(
        "ingress-gateway", "way", Listeners=[{"Port": 1, "Services": [{"Name": "web"}]}]
    )
    found = await user.woken(WEB, user.entry("service-resolver", "old", Redirect={"Service": "db"}))
    assert ends(found["Upstreams"]) == [("db", DECLARED, False)]
    assert ends(found["Downstreams"]) == [("way", DECLARED, False)]
    assert (found["Protocol"], found["FilteredByACLs"]) == ("tcp", False)
    (db,) = (await user.woken(WEB, rule(user, "web", "db")))["Upstreams"]
    assert (db["InstanceCount"], db["Datacenter"], db["Intention"]["HasExact"]) == (
        1,
        "dc1",
        True,
    )
    assert ends((await user.get(f"{UI}/service-topology/DB"))["Downstreams"]) == [
        ("web", DECLARED, True)
    ]
    assert (await user.get(f"{UI}/service-topology/nobody"))["Upstreams"] == []


@as_user(**{"acl.default_policy": "allow"})
async def test_a_transparent_proxys_upstreams_follow_intentions(user):
    for name in ("web", "a", "b", "c", "d"):
        await user.proxy(name)
    await user.register("plain")
    for intention in (("web", "a"), ("*", "b"), ("web", "c", "deny")):
        await rule(user, *intention)
    assert (await user.get(WEB))["Upstreams"] == []
    found = await user.woken(WEB, user.entry("service-defaults", "web", Mode="transparent"))
    assert (found["TransparentProxy"], found["Downstreams"]) == (True, [])
    assert ends(found["Upstreams"]) == [
        ("a", "specific-intention", True),
        ("b", "wildcard-intention", True),
        ("d", "default-allow", True),
    ]


@as_user()
async def test_a_topology_reports_acl_filtering(user):
    await user.proxy("web", "db", "secret")
    await user.proxy("db")
    await user.proxy("secret", "web")
    token = await user.guest(NODES + reading("web", "db", "SECRET"))
    found = await user.get(WEB, token=token)
    assert (len(found["Upstreams"]), found["Downstreams"], found["FilteredByACLs"]) == (
        1,
        [],
        True,
    )
    for name, status in (("secret", 403), ("SECRET", 403), ("", 400)):
        assert (await user.send("GET", f"{UI}/service-topology/{name}", token=token))[0] == status
    assert (await user.get(WEB, token=await user.guest(reading("web", "db"))))["Upstreams"] == []


@as_user()
async def test_a_gateway_has_the_intentions_of_its_services(user):
    path = f"{UI}/gateway-intentions/way"
    for destination in ("*", "db", "other"):
        await rule(user, "web", destination)
    assert await user.get(path) == []
    await user.entry("terminating-gateway", "way", Services=[{"Name": "db"}, {"Name": "secret"}])
    found = await user.woken(path, rule(user, "web", "secret"))
    assert [each["DestinationName"] for each in found] == ["db", "secret", "*"]
    found = await user.get(path, token=await user.guest(reading("way", "web", "db")))
    assert [each["DestinationName"] for each in found] == ["db", "*"]
    assert (await user.send("GET", path, token=await user.guest(reading("db"))))[0] == 403
    assert (await user.send("GET", path.removesuffix("way")))[0] == 400


@as_user()
async def test_the_overview_counts_readable_records_or_all_for_an_operator(user):
    for name, id_ in (("web", "1"), ("web", "2"), ("secret", "3")):
        await user.register(name, ID=id_)
    checks = [{"Name": "disk", "Status": "warning"}, {"Name": "up", "ServiceID": "1"}]
    path = f"{UI}/catalog-overview"
    found = await user.woken(path, user.put("/catalog/register", {**NODE, "Checks": checks}))
    assert found["Nodes"] == [{"Total": 3, "Passing": 2, "Warning": 1, "Critical": 0}]
    operator = await user.guest('operator = "read"')
    assert await user.get(path, token=operator) == found
    assert await user.get(f"{UI}/nodes", token=operator) == []
    probe = await user.get(f"{path}?filter=Address%20!=%20x", token=operator)
    assert probe["Services"] == []
    found = await user.get(
        path, token=await user.guest('node "n" { policy = "read" } ' + reading("web"))
    )
    assert {kind: [tuple(each.values()) for each in rows] for kind, rows in found.items()} == {
        "Nodes": [(1, 0, 1, 0)],
        "Services": [("web", 2, 0, 1, 1)],
        "Checks": [("disk", 1, 0, 1, 0), ("up", 1, 0, 0, 1)],
    }


@as_user()
async def test_exported_services_are_those_of_the_entry(user):
    path, db, web = f"{UI}/exported-services", {"Name": "db"}, {"Name": "web"}
    await user.proxy("web")
    assert await user.get(path) == []
    offers = [{**db, "Consumers": [{"Peer": "a"}]}, {"Name": "*", "Consumers": [{"Peer": "b"}]}]
    assert await user.woken(path, user.entry("exported-services", "default", Services=offers)) == [
        db,
        web,
    ]
    assert await user.get(f"{path}?peer=a") == [db]
    assert await user.get(path, token=await user.guest(reading("web"))) == [web]


@as_user(**{"ui_config.metrics_proxy.base_url": "http://127.0.0.1:1"})
async def test_metrics_need_read_on_all_nodes_and_services(user):
    services = 'service_prefix "" { policy = "read" } '
    for rules, words in (
        (NODES, b"Permission denied"),
        (services, b"Permission denied"),
        (NODES + services + 'service "x" { policy = "deny" }', b"Permission denied"),
        (NODES + services, b"path_allowlist"),
    ):
        token = await user.guest(rules)
        assert words in (await user.send("GET", f"{UI}/metrics-proxy/x", token=token))[1]
