"""Vault's PKI engine, tokens and logins in memory, as a transport of the CA provider."""

import itertools
import json

from cryptography import x509

from lictor.connect.ca import certificates as certs


class FakeVault:
    def __init__(self, clock):
        self.clock = clock
        self.is_up = True
        self.mounts = {}
        self.tokens = {}
        """Each token's expiry, its TTL on renewal, and its last possible expiry."""
        self.requests = []
        self.serials = itertools.count(1)

    def add_token(self, name, ttl, most=float("inf")):
        self.tokens[name] = [self.clock.wall() + ttl, ttl, self.clock.wall() + most]
        return name

    async def __call__(self, method, path, headers, body):
        if not self.is_up:
            raise OSError("connection refused")
        self.requests.append((path, headers.get("X-Vault-Namespace", ""), body))
        token, now = headers.get("X-Vault-Token"), self.clock.wall()
        if "/login" in path:
            made = self.add_token(f"hvs.login{next(self.serials)}", 3600, most=4 * 3600)
            return self.ok(auth={"client_token": made, "lease_duration": 3600, "renewable": True})
        if self.tokens.get(token, [0])[0] <= now:
            return 403, json.dumps({"errors": [f"permission denied for {token}"]}).encode()
        lease = self.tokens[token]
        if path == "auth/token/lookup-self":
            return self.ok(data={"ttl": int(lease[0] - now), "renewable": True})
        if path == "auth/token/renew-self":
            lease[0] = min(now + lease[1], lease[2])
            return self.ok(auth={"lease_duration": int(lease[0] - now)})
        if path.startswith("sys/mounts/"):
            self.mounts.setdefault(path.split("/")[2], {})
            return 204, b""
        name, _, action = path.partition("/")
        if name not in self.mounts:
            return 404, b'{"errors": ["no handler for route"]}'
        if action == "ca/pem":
            return 200, self.mounts[name].get("certificate", "").encode()
        return self.ok(data=self.pki(self.mounts[name], action, body, int(now)))

    def pki(self, mount, action, body, now):
        options = {"serial": next(self.serials)}
        options["validity"] = certs.Validity(now, now + int(body.get("ttl", "604800s")[:-1]))
        if action.endswith("generate/internal"):
            key = mount["next"] = certs.read_key(certs.make_key(body["key_type"], body["key_bits"]))
            names = {"name": body["common_name"], "uri": body["uri_sans"]}
            if action.startswith("root"):
                mount.update(key=key, certificate=certs.make_root(key, **names, **options))
            return {"csr": certs.make_request(key, **names)}
        if action == "intermediate/set-signed":
            mount.update(key=mount["next"], certificate=body["certificate"])
        if action.startswith(("roles/", "intermediate/")):
            return {}
        issuer = certs.Issuer.of(certs.read_certificate(mount["certificate"]), mount["key"])
        if action == "sign/leaf-cert":
            request = certs.Request(certs.read_request(body["csr"]).key, body["uri_sans"][0])
            leaf = certs.sign_leaf(issuer, request, name=body["common_name"], **options)
            return {"certificate": leaf, "issuing_ca": mount["certificate"]}
        if action == "root/sign-self-issued":
            wanted = certs.read_certificate(body["certificate"])
        else:
            wanted = x509.load_pem_x509_csr(body["csr"].encode())
        key = wanted.public_key()
        named = {"subject": wanted.subject, "identifier": certs.key_id(key), "uri": "spiffe://ca"}
        return {"certificate": certs.sign_authority(issuer, key=key, **named, **options)}

    @staticmethod
    def ok(**response):
        return 200, json.dumps(response).encode()
