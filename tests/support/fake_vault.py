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
        self.denied = ()
        """Parts of paths that the policy does not allow."""
        self.clock_error = 0
        self._nests_periods = False
        self.secret_id = None
        """The valid one; ``None`` for any."""
        self.failed_logins = []
        """Their times, since the count last began."""
        self.serials = itertools.count(1)

    def add_token(self, name, ttl, maximum=float("inf")):
        self.tokens[name] = [self.clock.wall() + ttl, ttl, self.clock.wall() + maximum]
        return name

    async def __call__(self, method, path, headers, body):
        if not self.is_up:
            raise OSError("connection refused")
        self.requests.append((path, headers.get("X-Vault-Namespace", ""), body))
        token, now = headers.get("X-Vault-Token"), self.clock.wall()
        if "/login" in path:
            return self.login(body, now)
        if self.tokens.get(token, [0])[0] <= now or any(it in path for it in self.denied):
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
        return self.engine(method, path, body, now)

    def login(self, body, now):
        if self.failed_logins and now - self.failed_logins[-1] > 15 * 60:
            self.failed_logins.clear()
        if len(self.failed_logins) >= 5:
            return 403, b'{"errors": ["permission denied"]}'
        if self.secret_id not in {None, body.get("secret_id")}:
            self.failed_logins.append(now)
            return 400, b'{"errors": ["invalid role or secret ID"]}'
        made = self.add_token(f"hvs.login{next(self.serials)}", 3600, maximum=4 * 3600)
        return self.ok(auth={"client_token": made, "lease_duration": 3600, "renewable": True})

    def engine(self, method, path, body, now):
        name, _, action = path.partition("/")
        if name not in self.mounts:
            return 404, b'{"errors": ["no handler for route"]}'
        if action == "ca_chain":
            return 200, self.mounts[name].get("chain", "").encode()
        if action == "ca/pem":
            return 200, self.mounts[name].get("certificate", "").encode()
        mount, now = self.mounts[name], int(now + self.clock_error)
        if method != "POST":
            return self.ok(data=self.inventory(mount, method, action))
        if action == "sign/leaf-cert" and now + int(body["ttl"][:-1]) > self.end(mount):
            return 400, b'{"errors": ["the TTL is beyond the expiration of the CA certificate"]}'
        data = self.pki(mount, action, body, now)
        if "certificate" in data and self._nests_periods and self.start(data) < self.start(mount):
            return 400, json.dumps({"errors": ["notBefore before signer's notBefore"]}).encode()
        return self.ok(data=data)

    def nest_periods(self):
        self._nests_periods = True

    @staticmethod
    def start(mount):
        return certs.validity_of(certs.read_certificate(mount["certificate"])).not_before

    @staticmethod
    def end(mount):
        return certs.validity_of(certs.read_certificate(mount["certificate"])).not_after

    @staticmethod
    def inventory(mount, method, action):
        keys, issuers = mount.setdefault("keys", {}), mount.setdefault("issuers", {})
        kind, _, name = action.partition("/")
        if method == "DELETE":
            assert all(it["key_id"] != name for it in issuers.values())
            return {"key": keys, "issuer": issuers}[kind].pop(name)
        if kind == "issuer":
            return issuers[name]
        if kind == "keys?list=true":
            return {"key_info": keys}
        signing = mount["certificate"]
        return {
            "key_info": {
                n: {"is_default": it["certificate"] == signing} for n, it in issuers.items()
            }
        }

    def pki(self, mount, action, body, now):
        options = {"serial": next(self.serials)}
        if action.startswith("roles/"):
            mount["role"] = body
        terms = mount.get("role", {}) if action == "sign/leaf-cert" else body
        start = now - int(terms.get("not_before_duration", "30s")[:-1])
        options["validity"] = certs.Validity(start, now + int(body.get("ttl", "604800s")[:-1]))
        if action == "root/sign-intermediate":
            end = min(options["validity"].not_after, self.end(mount))
            options["validity"] = certs.Validity(start, end)
        if action.endswith("generate/internal"):
            mount["next_id"] = f"key-{options['serial']}"
            mount.setdefault("keys", {})[mount["next_id"]] = {"key_name": body.get("key_name", "")}
            key = mount["next"] = certs.read_key(certs.make_key(body["key_type"], body["key_bits"]))
            names = {"name": body["common_name"], "uri": body["uri_sans"]}
            if action.startswith("root"):
                mount.update(key=key, certificate=certs.make_root(key, **names, **options))
            return {"csr": certs.make_request(key, **names), "key_id": mount["next_id"]}
        if action == "intermediate/set-signed":
            mount.update(key=mount["next"], certificate=body["certificate"])
            issuer = {"certificate": body["certificate"], "key_id": mount["next_id"]}
            mount.setdefault("issuers", {})[f"issuer-{options['serial']}"] = issuer
        if action.startswith(("roles/", "intermediate/")):
            return {}
        issuer = certs.Issuer.of(certs.read_certificate(mount["certificate"]), mount["key"])
        if action == "sign/leaf-cert":
            request = certs.Request(certs.read_request(body["csr"]).key, body["uri_sans"][0])
            leaf = certs.sign_leaf(issuer, request, name=body["common_name"], **options)
            return {"certificate": leaf, "issuing_ca": mount["certificate"]}
        if action == "root/sign-self-issued":
            certificate = certs.read_certificate(body["certificate"])
        else:
            certificate = x509.load_pem_x509_csr(body["csr"].encode())
        key = certificate.public_key()
        named = {
            "subject": certificate.subject,
            "identifier": certs.key_id(key),
            "uri": body.get("uri_sans", "spiffe://ca"),
            "path_length": body.get("max_path_length"),
        }
        return {"certificate": certs.sign_authority(issuer, key=key, **named, **options)}

    @staticmethod
    def ok(**response):
        return 200, json.dumps(response).encode()
