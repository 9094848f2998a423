"""A ``lictor sync kubernetes`` process against a fake API server, with credentials in files."""

import http.client
import os
import signal
from contextlib import closing

from support.command_lines import last_wins
from support.processes import free_port, lictor_command

from .kubernetes_cluster import Process
from .kubernetes_objects import write_kubeconfig


def get(port, path):
    """The status and text; status 0 if nothing listens."""
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=20)) as connection:
        try:
            connection.request("GET", path)
        except ConnectionRefusedError:
            return 0, ""
        response = connection.getresponse()
        return response.status, response.read().decode()


class SyncProcess(Process):
    """``flags`` must name the agent. The files are ``acl-token`` and ``kube-token``."""

    def __init__(self, folder, kube, *flags, acl_token, kube_token="first", ca_file=None):
        self.folder, self.port = folder, free_port()
        folder.mkdir(exist_ok=True)
        self.replace("acl-token", acl_token)
        self.replace("kube-token", kube_token)
        config = write_kubeconfig(folder / "config", kube.url, {"tokenFile": "kube-token"}, ca_file)
        words = ["sync", "kubernetes", f"-kubeconfig={config}"]
        words += [f"-token-file={folder}/acl-token", f"-listen=127.0.0.1:{self.port}", *flags]
        ours = ("CONSUL_", "LICTOR_", "KUBE")
        environment = {name: it for name, it in os.environ.items() if not name.startswith(ours)}
        super().__init__([*lictor_command(), *last_wins(words)], folder / "sync.log", environment)

    def __enter__(self):
        return self

    def __exit__(self, _, error, __):
        if error:
            error.add_note(self.log()[-3000:])
        try:
            self.stop(signal.SIGTERM)
        finally:
            self.stop()

    def replace(self, name, token):
        (self.folder / "next").write_text(f"{token}\n")
        (self.folder / "next").replace(self.folder / name)

    def is_ready(self):
        return get(self.port, "/ready")[0] == 200

    def leads(self):
        return "lictor_sync_leader 1.0" in get(self.port, "/metrics")[1]
