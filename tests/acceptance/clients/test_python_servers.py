"""The recipes of the manual under real servers: from the small wheel, with the page's ACL rules.

``make release-check`` runs every row of the table.
"""

import json
import os
import re
import runpy
import shutil
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil
import pytest
import requests
from support import processes, wheels
from support.markdown import ROOT, blocks
from support.polling import attempts, wait_for
from support.soak import ALL_CASES
from support.source_archive import without_links

from lictor.client import Client, ClientError
from lictor.client.requests_adapter import DiscoveryAdapter

PAGE = ROOT / "docs/reference/python-recipes.md"
GUIDE = ROOT / "docs/guides/python.md"
OPERATOR = "0e5f4c1a-6a53-4b0c-9d55-3f2f6c0b7a11"
PATIENCE = 120

GUNICORN = (
    "{python} -m gunicorn probes:app -b 127.0.0.1:{port} -w 2 --max-requests 6 --timeout 120"
    " --graceful-timeout 120 -c leave.py"
)
UWSGI = (
    "{uwsgi} -H {venv} -w probes:app --http-socket 127.0.0.1:{port} --master -p 2 --enable-threads"
    " --max-requests 6 --min-worker-lifetime 1 --need-app"
)
UVICORN = (
    "{python} -m uvicorn probes:app --port {port} --workers 2 --limit-max-requests 6"
    " --timeout-worker-healthcheck 30"  # it also waits this long for a worker that is exiting
)
CELERY = (
    "{python} celery -A probes worker -c 2 --max-tasks-per-child 6 --without-mingle"
    " --without-gossip --without-heartbeat"
)

SERVERS = {
    "gunicorn": ("django", GUNICORN),
    "gunicorn, preloaded": ("django", f"{GUNICORN} --preload"),
    "gunicorn, one worker": ("flask", f"{GUNICORN} -w 1"),
    "threads": ("flask", f"{GUNICORN} --threads 4"),
    "threads, preloaded": ("flask", f"{GUNICORN} --threads 4 --preload"),
    "gevent": ("flask", f"{GUNICORN} -k gevent"),
    "gevent, preloaded": ("flask", f"{GUNICORN} -k gevent --preload -c patched.py"),
    "async views": ("flask async", f"{GUNICORN} --threads 4"),
    "async views, preloaded": ("flask async", f"{GUNICORN} --preload"),
    "uwsgi": ("flask", UWSGI),
    "uwsgi, one worker": ("flask", f"{UWSGI} -p 1"),
    "uwsgi, lazy": ("django", f"{UWSGI} --lazy-apps"),
    "uwsgi, threads": ("flask", f"{UWSGI} --threads 4"),
    "uvicorn": ("fastapi async", UVICORN),
    "celery": ("celery", CELERY),
}
SAMPLE = ("gunicorn", "uwsgi")
ROWS = [
    pytest.param(*SERVERS[name], id=name, marks=[pytest.mark.needs_uwsgi] * ("uwsgi" in name))
    for name in (SERVERS if ALL_CASES else SAMPLE)
]

CELERY_CONFIG = """
import os
folder = os.path.dirname(os.path.abspath(__file__))
broker_url = "filesystem://"
broker_transport_options = dict(
    data_folder_in=f"{folder}/queue", data_folder_out=f"{folder}/outbox",
    control_folder=f"{folder}/control", polling_interval=0.05,
)
result_backend = f"file://{folder}/results"
worker_enable_remote_control = False
worker_proc_alive_timeout = 120
"""


@pytest.fixture(scope="module")
def environment(tmp_path_factory):
    source = without_links(tmp_path_factory.mktemp("source"))
    environment = wheels.Environment(tmp_path_factory.mktemp("venv"))
    environment.install(wheels.build(source / wheels.CLIENT))
    return environment


def start(agent, operator):
    agent.launch()
    for _ in attempts("the agent", seconds=PATIENCE):
        with suppress(ClientError):
            operator.kv.put("started", "yes")
            if operator.instances("consul"):
                return


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    tokens = " ".join(f'{use} = "{OPERATOR}"' for use in ("initial_management", "agent", "dns"))
    acl = f'-hcl=acl {{ enabled = true default_policy = "deny" tokens {{ {tokens} }} }}'
    agent = processes.lictor(tmp_path_factory.mktemp("agent"), arguments=[acl])
    yield agent
    agent.stop()


@pytest.fixture(scope="module")
def operator(agent):
    with Client(agent.address, token=OPERATOR, timeout=60) as client:
        start(agent, client)
        ((_, rules),) = blocks(GUIDE, "hcl")
        client.http.put("/v1/acl/policy", body={"Name": "shop", "Rules": rules})
        client.agent.register("stock", port=agent.ports.http)
        yield client


@pytest.fixture
def port(tmp_path, operator):
    """The port of the recipes, which are now in ``tmp_path``."""
    port = processes.free_port()
    for _, code in blocks(PAGE, "python"):
        code = code.replace("=30", f"={PATIENCE}").replace("0.0.0.0", "127.0.0.1")
        (tmp_path / re.match(r"# (\S+)", code)[1]).write_text(code.replace("8000", str(port)))
    shutil.copy(ROOT / "tests/support/recipe_probes.py", tmp_path / "probes.py")
    (tmp_path / "patched.py").write_text(
        "import gevent.monkey; gevent.monkey.patch_all()\nfrom leave import on_exit"
    )
    (tmp_path / "celeryconfig.py").write_text(CELERY_CONFIG)
    for name in ("queue", "outbox", "results"):
        (tmp_path / name).mkdir()
    token = operator.http.put("/v1/acl/token", body={"Policies": [{"Name": "shop"}]}).value()
    (tmp_path / "token").write_text(token["SecretID"])
    operator.kv.put("shop/settings/greeting", "welcome")
    yield port
    operator.agent.deregister(f"shop-{port}")
    wait_for("the deregistration", lambda: not health(operator), seconds=PATIENCE)


@pytest.fixture
def launch(environment, agent, operator, port, tmp_path):
    servers = []
    celery = tmp_path / "celery"  # on SIGHUP it executes its own script again
    celery.write_text("from celery.__main__ import main; main()")

    def run(recipe, command):
        uwsgi = Path(sys.executable).with_name("uwsgi")
        fields = {"python": environment.python, "venv": environment.folder, "uwsgi": uwsgi}
        variables = os.environ | {
            **dict.fromkeys(("PYTHONPATH", "HOME", "XDG_RUNTIME_DIR", "TMPDIR"), str(tmp_path)),
            "CELERY_CONFIG_MODULE": "celeryconfig",
            "CONSUL_HTTP_ADDR": agent.address,
            "CONSUL_HTTP_TOKEN_FILE": "token",
            "OPERATOR_TOKEN": OPERATOR,
            "RECIPE": recipe,
        }
        words = [word.format(port=port, **fields) for word in command.split()]
        options = {"stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL, "cwd": tmp_path}
        servers.append(server := subprocess.Popen(words, env=variables, process_group=0, **options))
        for _ in attempts("the registration", seconds=PATIENCE):
            assert server.poll() is None
            if status(operator) == "passing":
                break
        return server

    yield run
    for server in servers:
        with suppress(ProcessLookupError):
            os.killpg(server.pid, signal.SIGKILL)
        server.wait()


def health(operator):
    """The instance's check. Its indexes show even the shortest absence or failure."""
    checks = operator.http.get("/v1/health/checks/shop").value()
    return [(each["Status"], each["CreateIndex"], each["ModifyIndex"]) for each in checks]


def status(operator):
    return "".join(each[0] for each in health(operator))


def has_ended(pid):
    try:
        return psutil.Process(int(pid)).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@contextmanager
def http_caller(agent):
    def call(name):
        # A server may not listen yet, or may drop a connection when it recycles a worker.
        for _ in attempts(f"a response to /{name}", seconds=PATIENCE):
            with suppress(requests.ConnectionError), requests.Session() as session:
                session.mount("http://", DiscoveryAdapter(client))
                response = session.get(f"http://shop.service.consul/{name}", timeout=PATIENCE)
                break
        response.raise_for_status()
        return response.text.strip().strip('"')

    with Client(agent.address, token=OPERATOR) as client:
        yield call


@contextmanager
def task_caller(folder):
    from celery import Celery

    def send(name):
        task = app.send_task(name or "celery_shop.greet")
        for message in (folder / "outbox").iterdir():  # the worker must not see half a file
            message.rename(folder / "queue" / message.name)
        return folder / f"results/celery-task-meta-{task.id}"

    def call(name):
        with sending:
            file = send(name)
        for _ in attempts(f"the task {name}", seconds=PATIENCE):
            with suppress(FileNotFoundError, ValueError):
                outcome = json.loads(file.read_text())
                break
        assert outcome["status"] == "SUCCESS", outcome
        return outcome["result"]

    sending = threading.Lock()
    with Celery(set_as_current=False, fixups=[]) as app:
        app.config_from_object(runpy.run_path(str(folder / "celeryconfig.py")))
        yield call


@pytest.mark.parametrize(("recipe", "command"), ROWS)
def test_a_server_follows_locks_and_stays(recipe, command, launch, agent, operator, port, tmp_path):
    def check():
        """Settings follow, the lock excludes, and the instance has never left."""
        workers.add(call("follow"))
        with ThreadPoolExecutor(3) as callers:
            workers.update(callers.map(call, ["exclude"] * 3))
        assert health(operator) == registered

    server = launch(recipe, command)
    registered, workers = health(operator), set()
    with task_caller(tmp_path) if recipe == "celery" else http_caller(agent) as call:
        assert call("") == "welcome"
        if recipe.startswith("flask"):
            assert call("stock/v1/status/leader").startswith("127.0.0.1:")
        for _ in attempts("a recycled worker", seconds=PATIENCE, interval=0.1):
            workers.add(call("follow"))
            if len(workers) > 2 and any(map(has_ended, workers)):
                break
        check()

        server.send_signal(signal.SIGHUP)
        wait_for("the reload", lambda: all(map(has_ended, workers)), seconds=PATIENCE)
        check()

        agent.kill()
        start(agent, operator)
        check()

    operator.agent.deregister(f"shop-{port}")  # heartbeats have gone on if it returns
    wait_for("its return", lambda: health(operator) not in ([], registered), seconds=PATIENCE)

    if "leave" in command:  # the server has an exit hook
        server.terminate()
        for _ in attempts("the end of the server", seconds=2 * PATIENCE, interval=0.5):
            if server.poll() is not None:
                break
            os.killpg(server.pid, signal.SIGTERM)  # a worker that was booting has missed it
        assert f"shop-{port}" not in operator.http.get("/v1/agent/services").value()


def test_the_recipes_outside_the_sample_run(launch, tmp_path):
    (tmp_path / "both.py").write_text(
        "import celery_shop, fastapi_shop, fastapi.testclient, pathlib, signal\n"
        "with fastapi.testclient.TestClient(fastapi_shop.app) as http:\n"
        "    pathlib.Path(http.get('/').json() + celery_shop.greet()).touch()\n"
        "    signal.pause()"
    )
    launch("", "{python} both.py")
    wait_for("both greetings", (tmp_path / ("welcome" * 2)).exists, seconds=PATIENCE)


def test_a_grpc_client_finds_the_server_by_dns(launch, environment, agent, operator, port):
    server = launch("grpc", "{python} grpc_shop.py")
    program = (
        "import grpc, sys\n"
        "with grpc.insecure_channel(sys.argv[1], [('grpc.enable_http_proxy', 0)]) as channel:\n"
        "    print(channel.unary_unary('/Shop/Greet')(b'', timeout=120, wait_for_ready=True))"
    )
    target = f"dns://127.0.0.1:{agent.ports.dns}/shop.service.consul:{port}"
    assert environment.run("-c", program, target) == "b'welcome'\n"
    server.terminate()
    assert server.wait(PATIENCE) == 0
    assert f"shop-{port}" not in operator.http.get("/v1/agent/services").value()


@pytest.mark.parametrize(("new_master", "old_master"), [(7, 0), (0, 7)])
def test_the_exit_hook_leaves_the_instance_to_the_other_master(
    new_master, old_master, launch, operator, port, tmp_path
):
    (tmp_path / "master.py").write_text(
        "import cluster, leave, pathlib, signal, types\n"
        "cluster.register()\n"
        f"leave.on_exit(types.SimpleNamespace(reexec_pid={new_master}, master_pid={old_master}))\n"
        "pathlib.Path('left').touch()\n"
        "signal.pause()"
    )
    launch("", "{python} master.py")
    wait_for("the hook", (tmp_path / "left").exists, seconds=PATIENCE)
    assert f"shop-{port}" in operator.http.get("/v1/agent/services").value()
