"""The pages on Envoy and gateways carry traffic, run as written on a secured cluster.

The pages become one shell script. An ``hcl`` block that begins with ``# name.hcl`` is saved under
that name, and ``sh`` blocks run in order. A command that ends with ``# reaches name`` is repeated
until that application answers it. Only addresses, ports and paths are replaced.
"""

import base64
import json
import os
import re
import shlex
import signal
import ssl
import subprocess
import uuid
from collections import defaultdict
from contextlib import ExitStack, closing, suppress

import pytest
import trustme
from support.envoy import get, streams
from support.markdown import FENCE, ROOT
from support.polling import attempts, wait_for
from support.process_cluster import ProcessCluster
from support.processes import free_port, lictor_command
from support.site.processes import nested

from acceptance.conformance.application import Instance

pytestmark = [
    pytest.mark.slow,
    pytest.mark.needs_envoy,
    pytest.mark.needs_curl,
    pytest.mark.needs_openssl,
]

PAGES = ("guides/envoy.md", "guides/gateways.md", "reference/gateways.md")
FILE_NAME = re.compile(r"# ([\w-]+\.hcl)\n")
CALL = re.compile(r"^(.*?) +# reaches (\S+)$", re.MULTILINE)
PORT = re.compile(r"(?:(?<=[:=] )|(?<=:)(?<!rsa:))\d{4,5}\b")
ADDRESS = re.compile(r"\b(10\.0\.0|203\.0\.113)\.\d+\b")
AGENT_SETTINGS = "mesh.hcl"
MANAGEMENT = str(uuid.uuid4())


class Guide:
    """The pages' blocks, with local addresses, ports and paths."""

    def __init__(self, directory, ports):
        self.ports = defaultdict(free_port, ports)
        """The port in use, by the one in the pages."""
        self.settings, self.script, self.calls = "", "", []
        for page in PAGES:
            text = (ROOT / "docs" / page).read_text()
            for language, block in FENCE.findall(text):
                local = PORT.sub(lambda found: str(self.ports[int(found[0])]), block)
                local = ADDRESS.sub("127.0.0.1", local).replace("/etc/ssl/", f"{directory}/")
                self._add(language, local)

    def _add(self, language, block):
        if language == "sh":
            self.calls += CALL.findall(block)
            self.script += CALL.sub("", block)
        elif language == "hcl" and (name := FILE_NAME.match(block)):
            if name[1] == AGENT_SETTINGS:
                self.settings = block
            else:
                self.script += f"cat > {name[1]} <<'FILE'\n{block}FILE\n"


def write_certificate(authority, stem, *names):
    issued = authority.issue_cert(*names)
    issued.cert_chain_pems[0].write_to_path(f"{stem}.pem")
    issued.private_key_pem.write_to_path(f"{stem}-key.pem")


def start_secured(cluster, settings):
    """Start the agents as production.md hardens them, with ``settings`` from the guide."""
    directory, authority = cluster.directory, trustme.CA()
    authority.cert_pem.write_to_path(directory / "consul-agent-ca.pem")
    write_certificate(authority, directory / "dc1-cli-consul-0", "cli.dc1.consul")
    gossip_key = base64.b64encode(os.urandom(32)).decode()
    (server,), (client,) = cluster.servers, cluster.clients
    for agent, role in ((server, "server"), (client, "client")):
        write_certificate(authority, directory / role, f"{role}.dc1.consul", "127.0.0.1")
        hardened = {
            "encrypt": gossip_key,
            "acl.enabled": True,
            "acl.default_policy": "deny",
            "tls.defaults.ca_file": str(directory / "consul-agent-ca.pem"),
            "tls.defaults.cert_file": str(directory / f"{role}.pem"),
            "tls.defaults.key_file": str(directory / f"{role}-key.pem"),
            "tls.defaults.verify_incoming": True,
            "tls.defaults.verify_outgoing": True,
            "tls.internal_rpc.verify_server_hostname": True,
        }
        if agent is server:
            hardened["acl.tokens.initial_management"] = MANAGEMENT
        (directory / f"{role}.json").write_text(json.dumps(nested(hardened)))
        agent.arguments += [f"-config-file={directory / role}.json"]
    for_servers, for_clients = settings.split("\nports")
    server.arguments += [f"-hcl={for_servers}"]
    grpc_port = re.search(r"grpc += (\d+)", for_clients)[1]  # the harness's flag beats a file
    client.arguments += [f"-hcl=ports{for_clients}", f"-grpc-port={grpc_port}"]
    cluster.launch()

    def put(agent, path, body):
        for _ in attempts(path, seconds=60):
            with suppress(OSError):
                sent = agent.request("PUT", path, json.dumps(body), {"X-Consul-Token": MANAGEMENT})
                if sent.status == 200:
                    return sent
        raise AssertionError("unreachable")

    for agent in cluster.agents:
        identity = {"NodeIdentities": [{"NodeName": agent.name, "Datacenter": "dc1"}]}
        secret = put(server, "/v1/acl/token", identity).json()["SecretID"]
        put(agent, "/v1/agent/token/agent", {"Token": secret})


def start_applications(stack, directory):
    """Start ``web``, ``api`` and ``billing``; return their ports, by those in the pages."""
    authority, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.cert_pem.write_to_path(directory / "billing-ca.pem")
    authority.issue_cert("billing.example.com").configure_cert(context)
    applications = {
        8080: Instance("web", {}),
        9090: Instance("api", {}),
        9443: Instance("billing", {}, tls=context),
    }
    return {
        port: stack.enter_context(closing(each)).server_port for port, each in applications.items()
    }


def run_script(stack, script, directory, agent):
    """Run it to its end. What it started in the background runs until ``stack`` closes."""
    log = directory / "script.log"
    inherited = {k: v for k, v in os.environ.items() if not k.startswith(("CONSUL_", "LICTOR_"))}
    variables = {"CONSUL_HTTP_ADDR": agent.address, "CONSUL_HTTP_TOKEN": MANAGEMENT}
    prelude = f'lictor() {{ command {shlex.join(lictor_command())} "$@"; }}\n'
    with log.open("wb") as output:
        shell = subprocess.Popen(
            ["bash", "-euxo", "pipefail", "-c", prelude + script],
            cwd=directory,
            env=inherited | variables | {"PYTHONSAFEPATH": "1", "no_proxy": "*"},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )

    def end():
        with suppress(ProcessLookupError):
            os.killpg(shell.pid, signal.SIGKILL)
        lines = log.read_text(errors="replace").splitlines()
        print(*(line for line in lines if "][info][" not in line), sep="\n")  # shown on a failure

    stack.callback(end)
    assert shell.wait(timeout=150) == 0


def answer_to(command, directory):
    """The name of the application that answers ``command``, or else its output."""
    done = subprocess.run(
        shlex.split(command),
        cwd=directory,
        env=os.environ | {"no_proxy": "*"},
        capture_output=True,
        text=True,
        timeout=30,
        check=False,
    )
    try:
        return json.loads(done.stdout)["instance"]
    except ValueError:
        return done.stdout + done.stderr


def test_the_guides_carry_traffic_on_a_secured_cluster(tmp_path):
    with ProcessCluster(tmp_path, 1, clients=1) as cluster, ExitStack() as stack:
        (client,) = cluster.clients
        guide = Guide(tmp_path, start_applications(stack, tmp_path) | {8500: client.ports.http})
        start_secured(cluster, guide.settings)
        run_script(stack, guide.script, tmp_path, client)

        assert {name for _, name in guide.calls} == {"web", "api", "billing"}
        for command, name in guide.calls:
            answer = ""
            with suppress(TimeoutError):
                for _ in attempts(command, seconds=40, interval=0.2):
                    if (answer := answer_to(command, tmp_path)) == name:
                        break
            assert answer == name, command

        admin_ports = re.findall(r"-admin-bind=127\.0\.0\.1:(\d+)", guide.script)

        def all_synced():
            states = [each["State"] for each in streams(client, MANAGEMENT).values()]
            return states == ["synced"] * len(admin_ports)

        wait_for("every Envoy to accept its configuration", all_synced)
        for port in admin_ports:
            assert MANAGEMENT not in get(int(port), "/config_dump").text
