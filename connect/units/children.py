"""The parent's children: the proxy, and an Envoy for each unit that needs one.

No child is root, has a capability or a group, or is in the host's network. So none can reach the
engine, by its socket or by a port. The proxy and the Envoys have different users.
"""

from __future__ import annotations

import ctypes
import os
import shutil
import signal
import socket
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from lictor.client.http.agent_socket import grpc_socket
from lictor.process.interpreter import python_command

from .control import Process
from .link import MAX_BYTES
from .model import BEARER_PATH, LOGINS_PATH, RETIRE_TIMEOUT, TOKEN_PATH
from .namespace import entered

PROXY_MODULE: Final = "lictor.run.container.node"
POD_PROXY_MODULE: Final = "lictor.run.pod.node"
PROXY_USER: Final = 60087
POD_PROXY_USER: Final = 60090
"""The chart's servers and agents are the user 60087, and so could be read through ``/proc``."""
SHARED_FOLDER, _, TOKEN_FILE = TOKEN_PATH.rpartition("/")
BEARER_FILE: Final = BEARER_PATH.rpartition("/")[2]
LOGINS_FOLDER: Final = LOGINS_PATH.rpartition("/")[2]
ADMIN_FILE: Final = "admin"
_OPEN_ADMIN: Final = "--config-yaml", "{admin: {address: {pipe: {mode: 438}}}}"
"""Lets the proxy call the admin API of a pod's Envoy. The folder keeps all other users out."""
PR_SET_PDEATHSIG: Final = 1
PR_SET_NO_NEW_PRIVS: Final = 38
SO_SNDBUFFORCE: Final = 32
"""Source: Linux, ``prctl.h`` and ``socket.h``."""
_PASSED_VARIABLES: Final = ("PATH", "PYTHON", "LANG", "LC_", "TZ", "SSL_CERT_", "LD_LIBRARY_PATH")
"""The starts of the variables' names that a child inherits. Others may hold a secret."""

_prctl: Final = ctypes.CDLL(None).prctl


class Children:
    """Starts children in a folder below ``private``. Methods raise OSError.

    With ``serves_pods``, only the proxy reads the node's tokens. It logs in for each Envoy.
    """

    def __init__(self, private: Path, *, serves_pods: bool = False) -> None:
        self._serves_pods = serves_pods
        self.proxy_user = POD_PROXY_USER if serves_pods else PROXY_USER
        self._folder = private / "proxy"
        self._folder.mkdir(exist_ok=True)
        self._folder.chmod(0o755)
        for leftover in self._folder.glob("envoy-*"):
            shutil.rmtree(leftover)
        if not (self._folder / TOKEN_FILE).exists():
            self.write_token("")
        if serves_pods:
            (self._folder / LOGINS_FOLDER).mkdir(exist_ok=True)
            os.chown(self._folder / LOGINS_FOLDER, self.proxy_user, 0)
        _prctl(PR_SET_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0)))

    def write_token(self, token: str, name: str = TOKEN_FILE) -> None:
        """Replace a token that the children follow, if it differs."""
        path, temporary = self._folder / name, self._folder / f"{name}.new"
        if not path.exists() or path.read_text() != token:
            temporary.touch(0o600)
            temporary.write_text(token)
            if self._serves_pods:
                os.chown(temporary, self.proxy_user, 0)
            else:
                temporary.chmod(0o644)
            temporary.replace(path)

    def start_proxy(self, agent_socket: str) -> tuple[subprocess.Popen[bytes], socket.socket]:
        """Start the proxy in a network without interfaces; also return the link to it."""
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            for end in (ours, theirs):
                with suppress(PermissionError):  # in a user namespace; the default suits most
                    end.setsockopt(socket.SOL_SOCKET, SO_SNDBUFFORCE, MAX_BYTES)
            ours.settimeout(0.0)
            module = POD_PROXY_MODULE if self._serves_pods else PROXY_MODULE
            arguments = "-m", module, str(theirs.fileno()), agent_socket
            return _start(arguments, None, self.proxy_user, self._folder, [theirs.fileno()]), ours

    def start_envoy(
        self, process: Process, proxy_id: str, agent_socket: str, *, network: int, user: int
    ) -> subprocess.Popen[bytes]:
        """Start an Envoy in ``network``. Its admin API is a socket in a folder of its own."""
        token, drain_timeout = TOKEN_FILE, 1.0
        if self._serves_pods:
            token, drain_timeout = f"{LOGINS_FOLDER}/{process.login_file(proxy_id)}", RETIRE_TIMEOUT
        folder = self._folder / process.envoy_folder
        self.remove_envoy_folder(process)
        folder.mkdir()
        folder.chmod(0o770)
        os.chown(folder, self.proxy_user if self._serves_pods else 0, user)
        arguments = (
            *("-m", "lictor.cli.main", "connect", "envoy", f"-proxy-id={proxy_id}"),
            *(f"-http-addr=unix://{agent_socket}", f"-token-file={SHARED_FOLDER}/../{token}"),
            f"-grpc-addr=unix://{grpc_socket(agent_socket)}",
            *(
                f"-admin-bind=unix://{SHARED_FOLDER}/{ADMIN_FILE}",
                f"-drain-timeout={drain_timeout:g}s",
            ),
            *("--", "--concurrency", "1", "--log-level", "error"),
            *(_OPEN_ADMIN if self._serves_pods else ()),
        )
        return _start(arguments, network, user, folder)

    def remove_envoy_folder(self, process: Process) -> None:
        """Remove what an Envoy that has ended leaves behind."""
        with suppress(FileNotFoundError):
            shutil.rmtree(self._folder / process.envoy_folder)


def _start(
    arguments: Sequence[str], network: int | None, user: int, folder: Path, keep: Sequence[int] = ()
) -> subprocess.Popen[bytes]:
    variables = {
        name: text for name, text in os.environ.items() if name.startswith(_PASSED_VARIABLES)
    }
    with entered(network):
        return subprocess.Popen(  # noqa: S603 - our interpreter
            [*python_command(), *arguments],
            stdin=subprocess.DEVNULL,
            cwd=folder,
            env=variables | {"HOME": "/nonexistent"},
            pass_fds=keep,
            user=user,
            group=user,
            extra_groups=[],
            process_group=0,
            preexec_fn=partial(_prctl, PR_SET_PDEATHSIG, signal.SIGKILL),  # takes no lock
        )
