"""Three instances of a Spring application register and follow a setting: ``python -m soak.spring``.

One uses a server, and two a client agent, under default deny. Only their addresses and tokens are
configured, so the watch has Spring's default wait of 55 s.
"""

import os
import shutil
import subprocess
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from support import processes
from support.polling import wait_for

from soak import programs
from soak.ecosystem import ROOT, Lictor, until
from soak.programs import call

WITHIN = 3.0
"""Seconds in which every instance must have a changed setting."""
WATCH_DELAY = 1.0
"""Spring's pause between two rounds of blocking queries."""
SMALL_JVM = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx256m")
ACL = f"""-hcl=acl {{
  enabled = true
  default_policy = "deny"
  tokens {{ initial_management = "{ROOT}" agent = "{ROOT}" dns = "{ROOT}" }}
}}"""


def build(directory):
    """Compile the application; return its class path."""
    shutil.copytree(Path(__file__).parent, directory)
    options = " ".join([os.environ.get("MAVEN_OPTS", ""), *SMALL_JVM])
    subprocess.run(
        ["mvn", "--batch-mode", "--quiet", "compile", "dependency:copy-dependencies"],
        cwd=directory, env=os.environ | {"MAVEN_OPTS": options}, check=True, timeout=600,
    )  # fmt: skip
    return f"{directory}/target/classes:{directory}/target/dependency/*"


def start_agent(stack, directory, name, *arguments, is_server):
    command = processes.lictor_command()
    agent = processes.Agent(name, command, directory / name, (ACL, *arguments), is_server=is_server)
    agent.launch()
    stack.callback(agent.kill)
    url, token = f"{agent.url}/v1/acl/token/self", {"X-Consul-Token": ROOT}
    until(f"the {name} answers", lambda: call(url, headers=token)[0] == 200)
    return agent


def start_shop(stack, directory, class_path, agent):
    """Start an instance that uses ``agent``; return its port."""
    port, lictor = processes.free_port(), Lictor(agent)
    settings = {
        "server.address": "127.0.0.1",
        "server.port": port,
        "spring.application.name": "shop",
        "spring.config.import": "consul:",
        "spring.cloud.consul.host": "127.0.0.1",
        "spring.cloud.consul.port": agent.ports.http,
        "spring.cloud.consul.config.acl-token": lictor.token(f"config-{port}", key="read"),
        "spring.cloud.consul.discovery.acl-token": lictor.token(
            f"discovery-{port}", service="write", node="read"
        ),
        "spring.cloud.consul.discovery.hostname": "127.0.0.1",
    }
    hosts = directory / f"hosts-{port}"  # Spring looks up the host's name; this keeps it off DNS
    hosts.write_text("127.0.0.1 localhost\n")
    words = [*SMALL_JVM, f"-Djdk.net.hosts.file={hosts}", "-cp", class_path, "shop.Shop"]
    words += [f"--{name}={value}" for name, value in settings.items()]
    stack.enter_context(programs.running(directory, f"shop-{port}", shutil.which("java"), *words))
    return port


def all_answer(ports, path, expected):
    return all(call(f"http://127.0.0.1:{port}/{path}") == (200, expected) for port in ports)


def change_price(lictor, ports, price):
    time.sleep(2 * WATCH_DELAY)  # so that the change finds the instances blocked
    began = time.monotonic()
    lictor("kv/config/shop/price", price)
    wait_for("the new price", lambda: all_answer(ports, "price", price), seconds=30, interval=0.1)
    took = time.monotonic() - began
    assert took < WITHIN, f"a changed setting took {took:.1f} s"
    print(f"ok: all have a changed setting after {took:.1f} s", flush=True)


def main():
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="lictor-")))
        class_path = build(directory / "shop")
        server = start_agent(stack, directory, "server", is_server=True)
        join = f"-retry-join=127.0.0.1:{server.ports.serf_lan}"
        client = start_agent(stack, directory, "client", join, is_server=False)
        lictor = Lictor(server)
        lictor("kv/config/shop/price", 1)
        agents = (server, client, client)
        ports = sorted(start_shop(stack, directory, class_path, agent) for agent in agents)
        until("all are healthy in DNS", lambda: lictor.ports("shop") == ports, seconds=300)
        until("each finds all", lambda: all_answer(ports, "instances", ports))
        assert all_answer(ports, "price", 1)
        for price in (2, 3, 4):
            change_price(lictor, ports, price)


if __name__ == "__main__":
    main()
