"""A cluster that has moved from Consul gets a new server, and is rebuilt, by the guide."""

import json
from concurrent.futures import ThreadPoolExecutor

from support import markdown

from .network import announce

GUIDE = markdown.ROOT / "docs/guides/from-consul.md"
SECTION = "from-consul.md#add-replace-and-rebuild-hosts"
*_, ADD_HOST, REBUILD, _ = (text.strip() for _, text in markdown.blocks(GUIDE, "sh"))
((_, REBUILD_SETTINGS),) = markdown.blocks(GUIDE, "text")


def give_token(host, admin, as_root):
    create = f"lictor acl token create -node-identity={host.name}:dc1 -format=json"
    secret = json.loads(admin.run(f"{as_root} {create}"))["SecretID"]
    host.until(f"{as_root} lictor acl set-agent-token agent {secret}")


def add_server(new, model):
    """``new`` gets the files that Consul has on the server ``model``."""
    settings = model.run("cat /etc/consul.d/consul.json").replace("/etc/consul.d", "/etc/lictor")
    config = json.loads(settings) | {"server": True, "bind_addr": new.address}
    del config["service"], config["data_dir"], config["ports"]
    new.run("mkdir -m 700 /etc/lictor")
    new.write("/etc/lictor/consul.json", json.dumps(config))
    for name in model.run("cd /etc/consul.d && ls *.pem").split():
        new.write(f"/etc/lictor/{name}", model.run(f"cat /etc/consul.d/{name}"))
    print(new.run(ADD_HOST))


def await_voters(host, as_root, servers):
    peers = "lictor operator raft list-peers | awk '/ true / {print $1}' | sort | xargs"
    host.until(f"{as_root} [ \"$({peers})\" = '{' '.join(it.name for it in servers)}' ]")


def follow_guide(hosts, new, as_root):
    first, second, lost, client = hosts
    announce("A new host replaces a server that has failed")
    assert SECTION in first.run(f"{as_root} ! lictor host invite")
    first.run(f"{as_root} lictor kv put kept 1 && lictor snapshot save backup.snap")
    snapshot = first.run("base64 backup.snap")
    new.run("base64 -d > backup.snap", input=snapshot)
    assert SECTION in new.run("! lictor install -new-cluster -restore=backup.snap")
    lost.run("systemctl kill -s KILL lictor; systemctl stop lictor")
    add_server(new, first)
    give_token(new, first, as_root)
    first.run(f"{as_root} lictor force-leave {lost.name}")
    await_voters(first, as_root, servers := [first, second, new])

    announce("All servers lose their data")
    first.run(f"{as_root} lictor kv put kept 2 && lictor snapshot save backup.snap")
    for host in servers:
        host.run("systemctl kill -s KILL lictor; systemctl stop lictor && rm -r /var/lib/lictor")
        host.write("/etc/lictor/rebuild.hcl", REBUILD_SETTINGS)
    assert SECTION in first.run("! lictor install -new-cluster -restore=backup.snap")
    first.run("cp backup.snap /etc/lictor/")
    with ThreadPoolExecutor() as pool:
        print(*pool.map(lambda host: host.run(REBUILD), servers), sep="\n")
    await_voters(first, as_root, servers)
    for host in servers:
        give_token(host, first, as_root)
    client.until(f"{as_root} [ $(lictor kv get kept) = 2 ]")
    for host in (*servers, client):
        host.run(f"{as_root} lictor services register -name=rebuilt")
        client.until(f"{as_root} lictor catalog nodes -service=rebuilt | grep {host.name}")
