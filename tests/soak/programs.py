"""Vault, Nomad and Traefik from conda-forge, run on loopback with nothing sent elsewhere."""

import fcntl
import json
import os
import shutil
import ssl
import subprocess
import sys
import urllib.error
import urllib.request
from contextlib import contextmanager
from pathlib import Path

from support.processes import peers
from support.soak import cannot_run

NAMES = ("vault", "nomad", "traefik")
NOBODY = 65534
ISOLATED = "LICTOR_SOAK_ISOLATED"


def fetch(prefix: Path, *packages: str) -> None:
    if shutil.which("micromamba") is None:
        cannot_run(f"needs {', '.join(packages)}: install micromamba")
    create = ["micromamba", "create", "-y", "-q", "-p", prefix, "-c", "conda-forge", *packages]
    subprocess.run(create, check=True, timeout=900)


def install() -> None:
    prefix = peers() / "conda"
    prefix.parent.mkdir(parents=True, exist_ok=True)
    with prefix.with_suffix(".lock").open("w") as lock:  # several parts start together
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not all((prefix / "bin" / name).exists() for name in NAMES):
            fetch(prefix, *NAMES)


def prepare(module: str) -> None:
    """Install the programs, and go on in a network namespace with only loopback, where permitted.

    Exits with ``CANNOT_RUN`` if they cannot be had.
    """
    install()
    if ISOLATED in os.environ or not (shutil.which("unshare") and shutil.which("ip")):
        return
    inside = ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
    if subprocess.run([*inside, "true"], capture_output=True, check=False).returncode == 0:
        os.environ[ISOLATED] = "1"
        os.execvp(inside[0], [*inside, sys.executable, "-m", module, *sys.argv[1:]])


def command(name: str, *words) -> list[str]:
    """``name`` is one of ``NAMES``, or the absolute path of another program."""
    return [str(peers() / "conda/bin" / name), *map(str, words)]


def environment(directory: Path) -> dict[str, str]:
    """No credentials, addresses or proxies of the user's, and no update checks."""
    return {
        "PATH": os.environ["PATH"],
        "HOME": str(directory),
        "CHECKPOINT_DISABLE": "1",
        "AWS_EC2_METADATA_DISABLED": "true",
        "DOCKER_HOST": f"unix://{directory}/no-docker",
    }


@contextmanager
def running(directory: Path, label: str, name: str, *words, unprivileged=False):
    """The program's process. The end of its log is printed if the block fails.

    With ``unprivileged``, root runs it as nobody: Nomad would otherwise set up the host's cgroups.
    """
    line, user = command(name, *words), {}
    if unprivileged and os.geteuid() == 0:
        line[0] = shutil.copy(line[0], directory)  # root's cache is closed to others
        os.chown(directory, NOBODY, NOBODY)
        user = {"user": NOBODY, "group": NOBODY, "extra_groups": []}
    log = directory / f"{label}.log"
    with log.open("ab") as output:
        process = subprocess.Popen(
            line, cwd=directory, env=environment(directory), **user,
            stdin=subprocess.DEVNULL, stdout=output, stderr=output,
        )  # fmt: skip
    try:
        yield process
    except Exception:
        print(f"--- {label}", *log.read_text(errors="replace").splitlines()[-20:], sep="\n")
        raise
    finally:
        process.terminate()
        try:
            process.wait(20)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def call(url: str, method="GET", body=None, *, headers=None, ca_file=None):
    """Status and JSON, or text, of a response; status 0 if there is none."""
    handlers = [urllib.request.ProxyHandler({})]
    if ca_file:
        handlers.append(
            urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=ca_file))
        )
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, headers or {}, method=method)
    try:
        response = urllib.request.build_opener(*handlers).open(request, timeout=30)
    except urllib.error.HTTPError as error:
        response = error
    except OSError as error:
        return 0, str(error)
    with response:
        text = response.read().decode(errors="replace")
    try:
        return response.status, json.loads(text)
    except ValueError:
        return response.status, text
