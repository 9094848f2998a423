"""Consul's Go client reads back what it wrote: ``python -m soak.go_client``.

It builds the program in this folder, and runs it against an agent with ACLs.
"""

import subprocess
import tempfile
from pathlib import Path

from support import processes
from support.polling import wait_for

from soak.programs import call

ROOT = "11111111-2222-3333-4444-555555555555"
ACL = f'acl {{ enabled = true default_policy = "deny" tokens {{ initial_management = "{ROOT}" }} }}'


def check(program, directory):
    directory.mkdir()
    agent = processes.lictor(directory, arguments=[f"-hcl={ACL}"])
    agent.launch()
    try:
        url, headers = f"{agent.url}/v1/acl/token/self", {"X-Consul-Token": ROOT}
        wait_for("Lictor", lambda: call(url, headers=headers)[0] == 200, seconds=60)
        command = [program, agent.address]
        subprocess.run(command, env={"CONSUL_HTTP_TOKEN": ROOT}, check=True, timeout=240)
        assert "Traceback" not in agent.log_path.read_text(), agent.log(lines=40)
    finally:
        agent.kill()


def main():
    with tempfile.TemporaryDirectory(prefix="lictor-") as name:
        program = Path(name, "readback")
        build = ["go", "build", "-mod=readonly", "-buildvcs=false", "-o", program]
        subprocess.run(build, cwd=Path(__file__).parent, check=True)
        check(program, Path(name, "agent"))


if __name__ == "__main__":
    main()
