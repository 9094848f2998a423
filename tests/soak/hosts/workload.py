"""POST traffic from `shop` to `orders` through the mesh, and KV writes, with each shipped unit.

| host | runs, besides a writer of keys |
|---|---|
| s1 | `shop` under `lictor-run@`, through `lictor-node-proxy` |
| s2 | `orders` under `lictor-run@` |
| s3 | `shop` under `lictor-run@`, through Envoy |
| app | `orders` under a unit of its own, behind `lictor-sidecar@` |

Only systemd stops and starts them, so a caller's first and last calls of a boot count too.
"""

import json
from base64 import b64decode
from collections import namedtuple

from support.polling import attempts

from .network import HERE, SECONDS

CALLS = "/var/lib/lictor-run/shop/calls"
WRITES = "/srv/writes"
CALLERS = {"s1": "-node-proxy", "s3": "-envoy"}
INSTANCES = {"s2", "app"}
ORDERS = """
service {
  name  = "orders"
  port  = 8090
  token = "%s"
  check { tcp = "127.0.0.1:8090" interval = "2s" }
  connect { sidecar_service {} }
}
"""

Request = namedtuple("Request", "id status answer")


def requests(host, log):
    lines = host.run(f"test ! -e {log} || cat {log}").splitlines()
    return [Request(*[*line.split(" ", 2), ""][:3]) for line in lines]


def start_plain_unit(host, name, command):
    unit = f"[Service]\nExecStart={command}\n[Install]\nWantedBy=multi-user.target\n"
    host.write(f"/etc/systemd/system/{name}.service", unit)
    host.run(f"systemctl enable --now {name}")


def start_shipped_unit(host, name, file, **variables):
    host.write(file, "".join(f"{key}={value}\n" for key, value in variables.items()))
    host.run(f"systemctl enable --now {name}")


class Workload:
    def __init__(self, hosts):
        self.hosts, self.operator = dict(hosts), hosts["s1"]

    def start(self, protocol):
        for host in self.hosts.values():
            host.copy(HERE / "client.pl", "/srv")
            host.copy(HERE / "server.pl", "/srv")
        defaults = {"Kind": "service-defaults", "Name": "orders", "Protocol": protocol}
        self.operator.run("lictor config write -", input=json.dumps(defaults))
        self.operator.run("lictor intention create shop orders")
        self._start_instances()
        self._start_callers(keep_alive=protocol == "http")  # no proxy can move a TCP connection
        self._start_writers()
        self.wait_for_traffic()

    def _token(self, flags):
        created = self.operator.run(f"lictor acl token create -format=json {flags}")
        return json.loads(created)["SecretID"]

    def _start_instances(self):
        token, app = self._token("-service-identity=orders"), self.hosts["app"]
        start_shipped_unit(
            self.hosts["s2"],
            "lictor-run@orders",
            "/etc/lictor-run/orders.env",
            CONSUL_HTTP_TOKEN=token,
            OPTIONS="-port=8090 -close-port",
            COMMAND="perl /srv/server.pl",
        )
        start_plain_unit(app, "orders", "perl /srv/server.pl")
        app.write("/etc/lictor/orders.hcl", ORDERS % token)
        app.run("systemctl reload lictor")
        start_shipped_unit(
            app, "lictor-sidecar@orders", "/etc/lictor-sidecar/orders.env", CONSUL_HTTP_TOKEN=token
        )

    def _start_callers(self, *, keep_alive):
        token = self._token("-service-identity=shop")
        start_shipped_unit(
            self.hosts["s1"],
            "lictor-node-proxy",
            "/etc/lictor-node-proxy/env",
            CONSUL_HTTP_TOKEN=token,
        )
        for name, proxy in CALLERS.items():
            start_shipped_unit(
                self.hosts[name],
                "lictor-run@shop",
                "/etc/lictor-run/shop.env",
                CONSUL_HTTP_TOKEN=token,
                OPTIONS=f"-upstream=orders:9090 {proxy}",
                COMMAND=f"perl /srv/client.pl POST http://127.0.0.1:9090 0.01 {CALLS}",
                KEEP_ALIVE=int(keep_alive),
            )

    def _start_writers(self):
        rules = 'key_prefix "written/" { policy = "write" }'
        self.operator.run("lictor acl policy create -name=writer -rules=-", input=rules)
        client = f"env TOKEN={self._token('-policy-name=writer')} perl /srv/client.pl"
        url = "http://127.0.0.1:8500/v1/kv/written"
        for host in self.hosts.values():
            start_plain_unit(host, "writer", f"{client} PUT {url} 0.3 {WRITES}")

    def _logs(self):
        """Each log of requests, with the answers that it has while all is up."""
        yield from ((self.hosts[name], CALLS, INSTANCES) for name in CALLERS)
        yield from ((host, WRITES, {"true"}) for host in self.hosts.values())

    def wait_for_traffic(self):
        """Wait until each caller has reached both instances anew, and each host has written."""
        logs = [(host, log, wanted, len(requests(host, log))) for host, log, wanted in self._logs()]
        for host, log, wanted, seen in logs:
            for _ in attempts(f"{wanted} in {host.name}:{log}", seconds=SECONDS, interval=0.5):
                if wanted <= {each.answer for each in requests(host, log)[seen:]}:
                    break

    def check_calls(self):
        calls = [each for name in CALLERS for each in requests(self.hosts[name], CALLS)]
        failed = [each for each in calls if each.status != "200" or each.answer not in INSTANCES]
        print(f"{len(calls)} calls, {len(failed)} failed", *failed[:100], sep="\n")
        assert not failed, f"{len(failed)} calls failed"

    def check_writes(self, servers):
        """Each server's own state has every acknowledged write."""
        for host in self.hosts.values():
            host.run("systemctl stop writer")
        writes = [each for host in self.hosts.values() for each in requests(host, WRITES)]
        acknowledged = {each.id for each in writes if each.status == "200"}
        token = self._token("-policy-name=writer")  # a server that knows it has applied the rest
        for server in servers:
            server.until(f"lictor acl token read -self -stale -token={token}")
            pairs = json.loads(server.run(f"lictor kv export -stale -token={token} written/"))
            stored = {each["key"]: b64decode(each["value"]).decode() for each in pairs}
            lost = [each for each in acknowledged if stored.get(f"written/{each}") != each]
            assert not lost, f"{server.name} lacks {len(lost)} writes, such as {lost[0]}"
        print(f"{len(acknowledged)} of {len(writes)} writes were acknowledged, and none is lost")
