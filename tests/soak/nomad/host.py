"""A host with Nomad and a Lictor client agent, and a Lictor server on a second host.

Nomad runs as root for bridge mode, so use this module only under :data:`ISOLATE`.
"""

import json
import re
import sys
from contextlib import contextmanager
from pathlib import Path

from support.hosts import hosts
from support.processes import lictor_command, peers

from soak import programs
from soak.adoption import start
from soak.ecosystem import CLOUDS, FINGERPRINTERS, check_quiet

ADDRESS = "10.0.0.4"
CNI = peers() / "cni"
CONFIG = Path("/run/nomad.d")
DATA = Path("/run/nomad")

PRIVATE_MOUNTS = """
umount --recursive /sys/fs/cgroup
mount -t tmpfs none /run
mount -t tmpfs none /var/lib
umask 022
TMPDIR=/run "$@"
exit
"""
ISOLATE = [
    *("unshare", "--net", "--mount", "--propagation=private", "--pid", "--mount-proc"),
    *("--kill-child", "sh", "-ec", PRIVATE_MOUNTS, "sh"),
]
"""The prefix of a command that has no route out, and leaves no process, mount or firewall rule.

Nomad creates no cgroups if none are mounted. It and the CNI plugins write to /run and /var/lib.
"""

DEFAULT_SIDECAR_TASK = """
sidecar_task {
  config {
    args = [
      "-c", "${NOMAD_SECRETS_DIR}/envoy_bootstrap.json", "-l", "${meta.connect.log_level}",
      "--concurrency", "${meta.connect.proxy_concurrency}", "--disable-hot-restart",
    ]
  }
}
"""


def adapt(text):
    """A command, a setting or a job, with this host's folders and ``raw_exec`` for Docker."""
    text = text.replace("/etc/nomad.d", str(CONFIG)).replace("/usr/local/bin", "/run/bin")
    text = text.replace("$(command -v lictor)", lictor_command()[0])  # a wrapper loses the name
    text = re.sub(r" *image +=.*\n", "", text).replace('"docker"', '"raw_exec"')
    if "sidecar_task" not in text:
        text = text.replace("connect {", "connect {" + DEFAULT_SIDECAR_TASK)
    container = Path(__file__).with_name("envoy_container.sh")
    task = f'sidecar_task {{\ndriver = "raw_exec"\nconfig {{\ncommand = "{container}"'
    return re.sub(r"sidecar_task {\s*config {", task, text)


def nomad_config():
    """What Nomad has before the guide's first step."""
    config = {
        "data_dir": str(DATA),
        "advertise": dict.fromkeys(("http", "rpc", "serf"), ADDRESS),
        "disable_update_check": True,
        "server": {"enabled": True, "bootstrap_expect": 1, "heartbeat_grace": "1m"},
        "client": {
            "enabled": True,
            "network_interface": "bridge0",
            "cni_path": str(CNI / "lib/cni"),
            "cpu_total_compute": 8000,
            "memory_total_mb": 8000,
            "options": {
                "fingerprint.denylist": CLOUDS,
                "fingerprint.allowlist": f"{FINGERPRINTERS},bridge,plugins_cni",
                "driver.allowlist": "raw_exec",
            },
        },
        "plugin": [{"raw_exec": [{"config": [{"enabled": True}]}]}],
    }
    check_quiet("nomad", config)
    return config


@contextmanager
def nomad_host(envoy):
    """A root shell with the management token, in which ``systemctl`` starts Nomad."""
    with hosts({"s1": "10.0.0.1"}) as shell:
        shell.check(f"ip -4 address flush dev bridge0 && ip address add {ADDRESS}/24 dev bridge0")
        shell.check(f"lictor init cluster -server s1=10.0.0.1 -client app={ADDRESS}")
        shell.check("mv cluster/app . && scp -r cluster/s1 s1:")
        shell.check("ssh s1 'lictor agent -config-dir s1 > s1.log 2>&1 &'")
        start(shell, "lictor", "app")
        shell.check("lictor init -finish cluster -timeout 3m")
        shell.check("export CONSUL_HTTP_TOKEN=$(. cluster/operator.env; echo $CONSUL_HTTP_TOKEN)")
        shell.check(f"mkdir /run/bin {CONFIG} && cp cluster/ca.pem {CONFIG}")
        (CONFIG / "nomad.json").write_text(json.dumps(nomad_config()))
        Path("/run/bin/nomad").symlink_to(*programs.command("nomad"))
        Path("/run/bin/python3").symlink_to(Path(sys.executable).resolve())
        shell.check(f"""
            export PATH=/run/bin:$PATH:/usr/sbin CHECKPOINT_DISABLE=1 HOME=$PWD TMPDIR=/run
            nomad() {{ timeout --foreground 180 nomad "$@"; }}
            systemctl() {{
                ENVOY={envoy} env -u CONSUL_HTTP_TOKEN \\
                    nomad agent -config {CONFIG} >> nomad.log 2>&1 &
                timeout --foreground 120 sh -c \\
                    'until curl -s 127.0.0.1:4646/v1/nodes | grep -qw ready; do sleep 1; done'
            }}
        """)
        try:
            yield shell
        except Exception as error:
            for log in DATA.glob("alloc/*/alloc/logs/[!.]*.stderr.0"):
                error.add_note(f"{log}:\n{log.read_text()[-1000:]}")
            raise
