"""Real agents whose tokens and certificates are replaced in their files, with no reload."""

import http.client
import json
import ssl
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from itertools import count

import pytest
import trustme
from dnslib import DNSRecord
from support.polling import SECONDS, wait_for
from support.process_cluster import ProcessCluster
from support.processes import free_port
from support.soak import LOAD_PAUSE

pytestmark = pytest.mark.acceptance

ROOT = "aaaaaaaa-0000-0000-0000-000000000001"
OLD, NEW = trustme.CA(), trustme.CA()
TLS = {"ca_file": "ca.pem", "cert_file": "own.pem", "key_file": "own.pem", "verify_incoming": True}


def write(agent, name, content):
    path = agent.directory / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content if isinstance(content, bytes) else json.dumps(content).encode())


def trust(agent, *authorities):
    write(agent, "ca.pem", b"".join(each.cert_pem.bytes() for each in authorities))


def certify(agent, authority):
    issued = authority.issue_cert("server.dc1.consul", "127.0.0.1")
    write(agent, "own.pem", issued.private_key_and_cert_chain_pem.bytes())


def manage(agent, method, path, body=None):
    answer = agent.request(method, path, body and json.dumps(body), {"X-Consul-Token": ROOT})
    assert answer.status == 200, answer.text
    return answer.json() if answer.text else None


def new_token(agent):
    return manage(agent, "PUT", "/v1/acl/token", {"Policies": [{"Name": "global-management"}]})


def resolves(agent, name):
    query = DNSRecord.question(f"{name}.service.consul", "A")
    return bool(DNSRecord.parse(query.send(agent.host, agent.ports.dns, timeout=SECONDS)).rr)


def https(agent, authority):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for each in (OLD, NEW):
        each.configure_trust(context)
    authority.issue_cert("user").configure_cert(context)
    port = json.loads((agent.directory / "conf/agent.json").read_text())["ports"]["https"]
    return closing(http.client.HTTPSConnection(agent.host, port, context=context, timeout=30))


def put(connection):
    connection.request("PUT", "/v1/kv/busy", b"1", {"X-Consul-Token": ROOT})
    assert connection.getresponse().read().strip() == b"true"


@contextmanager
def writing(agent):
    """Write without a pause; yields a function that waits for some more writes."""
    ended, done = threading.Event(), []

    def run():
        while not ended.wait(LOAD_PAUSE):
            done.append(manage(agent, "PUT", "/v1/kv/busy", 1))

    def progress():
        target = len(done) + 5
        wait_for("writes", lambda: len(done) > target or writer.done())

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(run)
        try:
            yield progress
        finally:
            ended.set()
        writer.result()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("credentials")
    with ProcessCluster(directory, 1, "-config-dir=conf", "-log-level=info", clients=1) as cluster:
        for agent in cluster.agents:
            acl = {"enabled": True, "default_policy": "deny", "enable_token_persistence": True}
            tls = {"defaults": TLS, "internal_rpc": {"verify_server_hostname": True}}
            settings = {"acl": acl, "tls": tls, "ports": {"https": free_port()}}
            write(agent, "conf/agent.json", settings)
            tokens = {"initial_management": ROOT, "default": ROOT}
            write(agent, "conf/secrets.json", {"acl": {"tokens": tokens}})
            trust(agent, OLD)
            certify(agent, OLD)
        yield cluster.start()


def test_a_ca_is_rotated_under_writes_and_its_connections_end(cluster):
    client = cluster.clients[0]
    with writing(client) as progress, https(client, OLD) as old, https(client, NEW) as new:
        put(old)
        for agent in cluster.agents:
            trust(agent, OLD, NEW)
        put(new)
        kept = new.sock
        for agent in cluster.agents:
            write(agent, "own.pem", b"half written")
            with https(agent, NEW) as fresh:
                put(fresh)
            certify(agent, NEW)
            progress()
        for agent in cluster.agents:
            trust(agent, NEW)
        assert old.sock.recv(1) == b""
        progress()
        put(new)
        assert new.sock is kept
        with https(client, OLD) as again, pytest.raises((ssl.SSLError, ConnectionError)):
            put(again)


def test_tokens_follow_their_files_while_another_file_is_half_edited(cluster):
    client, values = cluster.clients[0], count()
    seen = client.directory / "seen"

    def configure(token, **more):
        secret = token["SecretID"]
        own = dict.fromkeys(("agent", "default", "dns"), secret)
        watch = {"type": "key", "key": "k", "token": secret, "args": ["sh", "-c", "cat >> seen"]}
        check = {"alias_service": "backend"}
        service = {"name": "web", "token": secret, "check": check}
        settings = {"acl": {"tokens": own}, "watches": [watch], "service": service}
        write(client, "conf/secrets.json", settings | more)

    def watch_fires():
        flags = 7000 + next(values)
        manage(client, "PUT", f"/v1/kv/k?flags={flags}", 1)
        wait_for("the handler", lambda: seen.exists() and str(flags) in seen.read_text())

    old, new = new_token(client), new_token(client)
    configure(old)
    manage(client, "PUT", "/v1/agent/reload")
    manage(client, "PUT", "/v1/agent/token/agent", {"Token": old["SecretID"]})
    watch_fires()
    write(client, "conf/broken.hcl", b'service { token = "')
    configure(new, node_meta={"unrelated": "edit"})
    manage(client, "DELETE", f"/v1/acl/token/{old['AccessorID']}")
    manage(client, "PUT", "/v1/agent/service/register", {"Name": "backend"})
    wait_for("a passing check", lambda: resolves(client, "web"))
    watch_fires()
    assert "unrelated" not in client.get("/v1/agent/self")["Meta"]
    assert "watch failed" not in client.log(lines=1000)
    assert new["SecretID"] not in client.log(lines=1000)
    stored = client.data_dir / "acl-tokens.json"
    wait_for("the copy to go", lambda: old["SecretID"] not in stored.read_text())

    (client.directory / "conf/broken.hcl").unlink()
    manage(client, "PUT", "/v1/agent/reload")
    wait_for("a sync", lambda: "unrelated" in client.get("/v1/catalog/node/c0")["Node"]["Meta"])
