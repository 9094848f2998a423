"""A real Vault on each host, which stores its data and its leader's lock through the agent."""

from __future__ import annotations

import json

from soak import programs
from soak.ecosystem import check_quiet

from .fleet import request, until

PORT = 8200


class Vaults:
    def __init__(self, fleet, journal):
        self._hosts, self._journal = fleet.hosts, journal
        self._token = ""
        self.leaders = []
        """The hosts that have led, in order."""
        self.secrets = 0
        """How many writes were acknowledged."""

    def _ask(self, host, method, path, body=None):
        return request(method, f"/v1/{path}", body, token=self._token, host=host.address, port=PORT)

    def start(self):
        """Start and unseal them. The first host leads."""
        keys = None
        for host in self._hosts:
            config = {
                "storage": {"consul": {"address": "127.0.0.1:8500", "token": host.token}},
                "listener": {"tcp": {"address": f"{host.address}:{PORT}", "tls_disable": True}},
                "api_addr": f"http://{host.address}:{PORT}",
                "disable_mlock": True,
            }
            check_quiet("vault", config)
            (host.directory / "vault.json").write_text(json.dumps(config))
            host.spawn("vault", *programs.command("vault", "server", "-config=vault.json"))
            until("Vault", lambda host=host: self._ask(host, "GET", "sys/init").status == 200)
            shares = {"secret_shares": 1, "secret_threshold": 1}
            keys = keys or self._ask(host, "PUT", "sys/init", shares).json()
            assert self._ask(host, "PUT", "sys/unseal", {"key": keys["keys"][0]}).status == 200
            leader = until("Vault's leader", self.active)[0]
        self._token = keys["root_token"]
        assert self._ask(leader, "POST", "sys/mounts/kv", {"type": "kv"}).status == 204

    def active(self):
        return [it for it in self._hosts if self._ask(it, "GET", "sys/health").status == 200]

    def observe(self, _operator):
        """Look for two leaders, and write a secret at the one."""
        active = self.active()
        self._journal.require(len(active) < 2, "Vault has two leaders")
        for host in active:
            if self.leaders[-1:] != [host.name]:
                self.leaders.append(host.name)
                self._journal.say(f"Vault leads on {host.name}")
            if self._ask(host, "PUT", f"kv/{self.secrets}", {"a": "b"}).status == 204:
                self.secrets += 1

    def verify(self):
        expected, leader = self.secrets, until("Vault's leader", self.active)[0]
        stored = self._ask(leader, "GET", "kv?list=true").json()["data"]["keys"]
        self._journal.require(set(map(int, stored)) >= set(range(expected)), "Vault lost a secret")
