"""An optional second datacenter for a :class:`ProcessSite`: a secondary, secured like the first.

It has the server ``t0`` and the client agent ``d0``. Its replication token has ``acl = "write"``
and nothing else. The site's other tokens are global, so they are valid here too.
"""

from functools import partial

from acceptance import processes

from . import layout

DATACENTER = "dc2"
SERVER = "t0"
CLIENT = "d0"


async def add(site, settings=None):
    """Start it, unless it exists, and wait until it has the primary's tokens and trust domain."""
    if SERVER in site.agents:
        return
    primary = site.api(site.servers[0], "management")
    await primary.put("/v1/acl/policy", {"Name": "replication", "Rules": 'acl = "write"'})
    replication = await site.grant("replication", Policies=[{"Name": "replication"}])
    for name in (SERVER, CLIENT):
        agent = processes.lictor(site.directory / name, name=name)
        agent.is_server = name == SERVER
        site.add_agent(agent)
        node = {"NodeName": name, "Datacenter": DATACENTER}
        site.overrides[name] = {
            "datacenter": DATACENTER,
            "primary_datacenter": "dc1",
            "retry_join": ["{}:{}".format(*site.address(SERVER, "serf_lan"))],
            "acl.enable_token_replication": True,
            "acl.tokens.agent": await site.grant(name, NodeIdentities=[node]),
            **(settings or {}),
        }
    site.overrides[CLIENT]["ports.grpc_tls"] = site.port(f"{CLIENT} grpc")
    site.overrides[SERVER] |= layout.SERVER_SETTINGS | {
        "server": True,
        "bootstrap_expect": 1,
        "retry_join_wan": ["{}:{}".format(*site.address(one, "serf_wan")) for one in site.servers],
        "acl.tokens.replication": replication,
    }
    for name in (SERVER, CLIENT):
        await site.launch(name)
    await site.until(partial(_is_ready, site))


async def _is_ready(site):
    near, far = site.api(site.clients[0]), site.api(CLIENT)
    roots = [await each.get("/v1/connect/ca/roots") for each in (near, far)]
    nodes = await near.get(f"/v1/catalog/nodes?dc={DATACENTER}")
    return roots[0]["ActiveRootID"] == roots[1]["ActiveRootID"] and len(nodes) == 2
