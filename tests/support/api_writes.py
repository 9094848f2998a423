"""One request for each mutating route, in an order in which they work on three servers."""

KEY = "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s="
OTHER_KEY = {"Key": "HS5lJ+XuTlYKWaeGYyG+/A=="}
NODE = {"Node": "n", "Address": "10.9.0.1"}
INTENTION = {"SourceName": "a", "DestinationName": "b", "Action": "allow"}
RULE = {"AuthMethod": "m", "BindType": "service", "BindName": "web"}
CA = {"Provider": "consul", "Config": {"LeafCertTTL": "9h"}}
AUTOPILOT = {"MaxTrailingLogs": 300, "LastContactThreshold": "1s"}
QUERY = {"Name": "p", "Service": {"Service": "web"}}
NO_CONSUL = {"Addresses": ["127.0.0.1:1"], "Token": "hunter2"}

# method and route, the rest of the request ($name: an earlier response), its body
REQUESTS = [
    ("PUT /v1/kv/{key}", "k", "hunter2"),
    ("PUT /v1/lictor/rollback/kv/{key}", "k?to=$index&cas=99999", None),
    ("DELETE /v1/kv/{key}", "k", None),
    ("PUT /v1/lictor/undelete/kv/{key}", "k", None),
    ("DELETE /v1/lictor/history/kv/{key}", "k", None),
    ("DELETE /v1/lictor/history/config/{entry}", "service-defaults/web", None),
    ("PUT /v1/txn", "", [{"KV": {"Verb": "set", "Key": "t", "Value": "aHVudGVyMg=="}}]),
    ("PUT /v1/catalog/register", "", NODE | {"Service": {"Service": "db"}}),
    ("PUT /v1/lictor/catalog/service/{service}", "db?node=n", {"AddTags": ["t"]}),
    ("PUT /v1/lictor/maintenance", "", {"Node": "n", "Force": True}),
    ("DELETE /v1/lictor/maintenance", "?node=n", None),
    ("PUT /v1/catalog/deregister", "", {"Node": "n"}),
    ("PUT /v1/session/create", "", {}),
    ("PUT /v1/session/destroy/{session}", "$ID", None),
    ("POST /v1/query", "", QUERY),
    ("PUT /v1/query/{query}", "$ID", QUERY | {"Name": "q"}),
    ("DELETE /v1/query/{query}", "$ID", None),
    ("PUT /v1/config", "", {"Kind": "service-defaults", "Name": "web", "Mode": "transparent"}),
    ("PUT /v1/internal/service-virtual-ip", "", {"ServiceName": "web", "ManualVIPs": ["1.1.1.1"]}),
    ("PUT /v1/lictor/rollback/config/{entry}", "service-defaults/none?to=$index&cas=0", None),
    ("DELETE /v1/config/{entry}", "service-defaults/web", None),
    ("POST /v1/connect/intentions", "", INTENTION),
    ("PUT /v1/connect/intentions/{id}", "$ID", INTENTION | {"Action": "deny"}),
    ("DELETE /v1/connect/intentions/{id}", "$ID", None),
    ("PUT /v1/connect/intentions/exact", "?source=a&destination=b", {"Action": "allow"}),
    ("DELETE /v1/connect/intentions/exact", "?source=a&destination=b", None),
    ("PUT /v1/connect/ca/configuration", "", CA),
    ("PUT /v1/operator/autopilot/configuration", "", AUTOPILOT),
    ("POST /v1/operator/keyring", "", OTHER_KEY),
    ("PUT /v1/operator/keyring", "", {"Key": KEY}),
    ("DELETE /v1/operator/keyring", "", OTHER_KEY),
    ("PUT /v1/event/fire/{name}", "deploy", "hunter2"),
    ("PUT /v1/agent/service/register", "", {"Name": "web"}),
    ("PUT /v1/lictor/agent/service/{service}", "web", {"SetMeta": {"k": "hunter2"}}),
    ("PUT /v1/agent/service/maintenance/{service}", "web?enable=true", None),
    ("PUT /v1/agent/service/deregister/{service}", "web", None),
    ("PUT /v1/agent/check/register", "", {"Name": "c", "TTL": "1h"}),
    ("PUT /v1/agent/check/pass/{check}", "c", None),
    ("PUT /v1/agent/check/warn/{check}", "c", None),
    ("PUT /v1/agent/check/fail/{check}", "c", None),
    ("PUT /v1/agent/check/update/{check}", "c", {"Status": "passing"}),
    ("PUT /v1/agent/check/deregister/{check}", "c", None),
    ("PUT /v1/agent/maintenance", "?enable=false", None),
    ("PUT /v1/agent/token/{kind}", "replication", {"Token": "hunter2"}),
    ("PUT /v1/agent/join/{address}", "s1", None),
    ("PUT /v1/agent/force-leave/{node}", "s9", None),
    ("PUT /v1/agent/reload", "", None),
    ("PUT /v1/acl/policy", "", {"Name": "p"}),
    ("PUT /v1/acl/policy/{id}", "$ID", {"Name": "q"}),
    ("DELETE /v1/acl/policy/{id}", "$ID", None),
    ("PUT /v1/acl/role", "", {"Name": "r"}),
    ("PUT /v1/acl/role/{id}", "$ID", {"Name": "s"}),
    ("DELETE /v1/acl/role/{id}", "$ID", None),
    ("PUT /v1/acl/token", "", {}),
    ("PUT /v1/acl/token/{accessor}", "$AccessorID", {"Description": "d"}),
    ("PUT /v1/acl/token/{accessor}/clone", "$AccessorID", {}),
    ("DELETE /v1/acl/token/{accessor}", "$AccessorID", None),
    ("PUT /v1/acl/auth-method", "", "$method"),
    ("PUT /v1/acl/auth-method/{name}", "m", "$method"),
    ("PUT /v1/acl/binding-rule", "", RULE),
    ("POST /v1/acl/login", "", "$login"),
    ("POST /v1/acl/logout", "", None),
    ("PUT /v1/acl/binding-rule/{id}", "$ID", RULE | {"BindName": "db"}),
    ("DELETE /v1/acl/binding-rule/{id}", "$ID", None),
    ("DELETE /v1/acl/auth-method/{name}", "m", None),
    ("PUT /v1/lictor/mesh-root/rotate", "", None),
    ("PUT /v1/lictor/mesh-root/retire", "?force", None),
    ("PUT /v1/acl/bootstrap", "", None),
    ("PUT /v1/lictor/federation/join", "", {"Digest": "d", "PrimaryToken": "hunter2"}),
    ("PUT /v1/lictor/operator/format", "", {"Hold": True}),
    ("PUT /v1/lictor/federation/promote", "", None),
    ("PUT /v1/lictor/migration/start", "", NO_CONSUL),
    ("PUT /v1/lictor/migration/accept", "?host=web", None),
    ("PUT /v1/lictor/migration/finish", "", {}),
    ("PUT /v1/lictor/migration/abort", "", None),
    ("PUT /v1/snapshot", "", "$snapshot"),
    ("POST /v1/operator/raft/transfer-leader", "", None),
    ("PUT /v1/operator/raft/transfer-leader", "", None),
    ("PUT /v1/lictor/operator/raft/admit/{name}", "s0", None),
    ("DELETE /v1/operator/raft/peer", "?address=$peer", None),
    # late, because a server without TLS cannot join Raft again after an adoption
    ("PUT /v1/lictor/hosts/adopt", "", "$adoption"),
    ("POST /v1/lictor/invitations", "", {}),
    ("DELETE /v1/lictor/invitations/{id}", "$ID", None),
    ("DELETE /v1/lictor/host/{name}", "spare", None),
    ("PUT /v1/lictor/rotation", "", {"Secret": "agent-ca"}),
    ("PUT /v1/agent/leave", "", None),
]  # fmt: skip


def login_bodies(now):
    import jwt
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

    key = ec.generate_private_key(ec.SECP256R1())
    pem = key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
    config = {"JWTValidationPubKeys": [pem], "JWTSupportedAlgs": ["ES256"]}
    proof = jwt.encode({"exp": int(now) + 9999, "iat": int(now)}, jwt.Key.load(key, "ES256"))
    method = {"Name": "m", "Type": "jwt", "Config": config}
    return {"method": method, "login": {"AuthMethod": "m", "BearerToken": proof}}
