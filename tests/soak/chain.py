"""Restarts in a chain of nginx, gunicorn and Redis under ``lictor run``: ``python -m soak.chain``.

Eight callers POST to nginx, and the two instances in the middle count each request in Redis. None
of these retries. It fails if a request does, or if one is not counted exactly once.
"""

import argparse
import http.client
import itertools
import signal
import socket
import sys
import tempfile
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from support import programs
from support.node_proxy import NodeProxy
from support.polling import wait_for
from support.processes import free_port
from support.runs import TIMEOUT, SiteRuns
from support.site.processes import ProcessSite

PLANES = ("mesh", "envoy", "node-proxy")
CALLERS = 8

NGINX = """
daemon off;
pid nginx.pid;
events {{}}
http {{
  access_log off;
  client_body_temp_path body;
  proxy_temp_path proxy;
  fastcgi_temp_path fastcgi;
  scgi_temp_path scgi;
  uwsgi_temp_path uwsgi;
  upstream app {{
    server 127.0.0.1:{upstream};
    keepalive 8;
  }}
  server {{
    listen 127.0.0.1:{port};
    location / {{
      proxy_pass http://app;
      proxy_http_version 1.1;
      proxy_set_header Connection "";
      proxy_next_upstream off;
    }}
  }}
}}
"""

APPLICATION = r"""
import socket, threading

def create(redis_port, instance):
    own = threading.local()

    def application(environ, start_response):
        if not hasattr(own, "redis"):
            own.redis = socket.create_connection(("127.0.0.1", redis_port), 60).makefile("rwb", 0)
        own.redis.write(b"HINCRBY requests %s 1\r\n" % environ["wsgi.input"].read())
        if not own.redis.readline().startswith(b":"):
            raise ConnectionError("Redis did not count it")
        start_response("200 OK", [("Content-Length", str(len(instance)))])
        return [instance.encode()]

    return application
"""
"""Each thread keeps one connection to Redis, and never opens another."""


def program(name, *arguments):
    """The last arguments of a ``lictor run`` of an installed or fetched program."""
    path = programs.find(name)
    assert path, f"{name} is missing: run tests/acceptance/get_peers.sh"
    libraries = programs.environment(path).get("LD_LIBRARY_PATH", "")
    return ["--", "env", f"LD_LIBRARY_PATH={libraries}", path, *map(str, arguments)]


class EdgeRuns(SiteRuns):
    """nginx is at another agent than the rest."""

    AGENT = "c1"


class Chain(ExitStack):
    """The three services, on the data plane that the flag ``-PLANE`` selects."""

    def __init__(self, site, directory, plane):
        super().__init__()
        self._site, self._directory, self._plane = site, directory, plane
        self._names = [f"chain-{plane}-{each}" for each in ("nginx", "app", "redis")]
        self._port, self._redis_port = free_port(), free_port()
        self._app_ports = [(free_port(), free_port()) for _ in range(2)]
        self._apps = {}
        self._node_proxies = {}
        self._numbers = itertools.count()
        self._proxy_stack = self.enter_context(ExitStack())
        self._runs = self.enter_context(SiteRuns(directory / "back", site))
        self._edge = self.enter_context(EdgeRuns(directory / "edge", site))
        self._answered_by = set()
        self.succeeded = []
        self.failures = []
        self.step = "start"

    def start(self):
        nginx, app, redis = self._names
        site, flag = self._site, f"-{self._plane}"
        api = site.api(self._runs.AGENT, "management")
        site.run(
            api.put("/v1/config", {"Kind": "service-defaults", "Name": app, "Protocol": "http"})
        )
        entry = f"/v1/config/service-defaults/{app}"
        self._proxy_stack.callback(lambda: site.run(api.request("DELETE", entry)))
        self._runs.allow(nginx, app)
        self._runs.allow(app, redis)
        if self._plane == "node-proxy":
            self._start_node_proxies()
        (self._directory / "counting.py").write_text(APPLICATION)
        config, upstream = self._directory / "nginx.conf", free_port()
        config.write_text(NGINX.format(port=self._port, upstream=upstream))
        self._runs.service(
            *(redis, flag, f"-port={self._redis_port}", f"-sidecar-port={free_port()}"),
            *program(
                "redis-server", "--port", self._redis_port, "--bind", "127.0.0.1", "--save", ""
            ),
        )
        instances = [self._start_app(slot) for slot in range(2)]
        front = self._edge.service(
            *(nginx, flag, f"-port={self._port}", f"-sidecar-port={free_port()}"),
            *(f"-upstream={app}:{upstream}", "-stop-signal=QUIT"),
            *program("nginx", "-p", self._directory, "-c", config, "-e", "stderr"),
        )
        front.until("nginx", (self._directory / "nginx.pid").exists)
        return instances

    def _start_app(self, slot):
        """Start an instance in the middle, and return the body of its responses."""
        _, app, redis = self._names
        (port, upstream), instance = self._app_ports[slot], f"app-{next(self._numbers)}"
        self._apps[slot] = self._runs.service(
            *(app, f"-{self._plane}", f"-port={port}", f"-sidecar-port={free_port()}"),
            *(f"-upstream={redis}:{upstream}", "--", sys.executable, "-m", "gunicorn"),
            *(f"--bind=127.0.0.1:{port}", "--threads=4", f"--pythonpath={self._directory}"),
            "--keep-alive=150",  # longer than a sidecar keeps an idle connection
            "--no-control-socket",
            f"counting:create({upstream}, {instance!r})",
        )
        return instance

    def _start_node_proxies(self, *flags):
        token = self._runs.token(*self._names)
        for name in (self._runs.AGENT, self._edge.AGENT):
            arguments = ['-filter="run" in Tags', *flags]
            proxy = NodeProxy(self._site.agents[name], arguments, self._directory, token=token)
            self._proxy_stack.callback(proxy.stop)
            self._node_proxies[name] = proxy
            proxy.start(seconds=TIMEOUT)

    # -- what must cost no request -----------------------------------------------------------------

    def rolling_restart(self):
        """Stop and start each instance in the middle, one after the other."""
        for slot in range(2):
            self._apps[slot].process.terminate()
            assert self._apps[slot].wait() == 0, self._apps[slot].log
            self.until_it_answers(slot, self._start_app(slot))

    def restart_agents(self):
        for name in (self._runs.AGENT, self._edge.AGENT):
            began = time.monotonic()
            self._site.agents[name].stop()
            self._site.run(self._site.start(name))
            print(f"{name} was back after {time.monotonic() - began:.1f} s", flush=True)
            self.until_more_requests(2000)

    def replace_node_proxies(self):
        before = list(self._node_proxies.values())
        self._start_node_proxies("-replace")
        for each in before:
            wait_for(
                "the handover",
                lambda it=each: "replaced by" in it.log_path.read_text(),
                seconds=TIMEOUT,
            )

    # -- traffic -----------------------------------------------------------------------------------

    def until_it_answers(self, slot, instance):
        self._apps[slot].until(instance, lambda: instance in self._answered_by or self.failures)

    def until_more_requests(self, count):
        count += len(self.succeeded)
        wait_for("requests", lambda: len(self.succeeded) > count or self.failures, seconds=TIMEOUT)
        assert not self.failures, Counter(self.failures)

    @contextmanager
    def load(self, pause):
        done = threading.Event()
        with ThreadPoolExecutor(CALLERS) as pool:
            callers = [pool.submit(self._call, done, pause) for _ in range(CALLERS)]
            try:
                yield
            finally:
                done.set()
        for each in callers:
            each.result()

    def _call(self, done, pause):
        with closing(http.client.HTTPConnection("127.0.0.1", self._port, TIMEOUT)) as connection:
            while not done.wait(pause):
                name = b"%d" % next(self._numbers)
                try:
                    connection.request("POST", "/", name)
                    response = connection.getresponse()
                    status, body = response.status, response.read().decode()
                except (OSError, http.client.HTTPException) as error:
                    connection.close()
                    status, body = 0, repr(error)
                if status == 200:
                    self.succeeded.append(name)
                    self._answered_by.add(body)
                else:
                    self.failures.append((self.step, time.strftime("%T"), status, body))

    def counted(self):
        """How often Redis has counted each request."""
        with socket.create_connection(("127.0.0.1", self._redis_port), TIMEOUT) as link:
            link.sendall(b"HGETALL requests\r\n")
            with link.makefile("rb") as reply:
                lines = [reply.readline().strip() for _ in range(2 * int(reply.readline()[1:]))]
        return dict(zip(lines[1::4], map(int, lines[3::4]), strict=True))

    def logs(self):
        proxies = (each.log() for each in self._node_proxies.values())
        return "\n".join(
            (self._site.logs(), self._runs.logs()[-8000:], self._edge.logs()[-4000:], *proxies)
        )


def run(site, directory, plane, *, restarts, replacements, agent_restarts, pause=0.0):
    """Take the steps in turns, under load. Returns the number of requests."""
    with Chain(site, directory, plane) as chain:
        turns = itertools.zip_longest(
            [chain.replace_node_proxies] * (replacements if plane == "node-proxy" else 0),
            [chain.restart_agents] * agent_restarts,
            [chain.rolling_restart] * restarts,
        )
        try:
            instances = chain.start()
            with chain.load(pause):
                for slot, instance in enumerate(instances):
                    chain.until_it_answers(slot, instance)
                for step in filter(None, itertools.chain.from_iterable(turns)):
                    chain.step = step.__name__
                    step()
                    chain.until_more_requests(30)
                    print(f"{plane}: {chain.step}, {len(chain.succeeded)} requests", flush=True)
            assert not chain.failures, Counter(chain.failures)
            assert chain.counted() == dict.fromkeys(chain.succeeded, 1)
        except BaseException as error:
            error.add_note(chain.logs())
            raise
    return len(chain.succeeded)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--plane", choices=PLANES, action="append", help="by default all")
    parser.add_argument("--restarts", type=int, default=20, help="each of both instances")
    parser.add_argument("--replacements", type=int, default=5, help="each of both node proxies")
    parser.add_argument("--agent-restarts", type=int, default=1, help="each of both client agents")
    parser.add_argument("--pause", type=float, default=0.0, help="seconds after each request")
    options = vars(parser.parse_args())
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the site is stopped
    with tempfile.TemporaryDirectory(prefix="lictor-chain-") as root:
        site = ProcessSite(Path(root))
        for name in site.clients:  # as `lictor init` sets it
            site.overrides[name]["leave_on_terminate"] = False
        with site:
            for plane in options.pop("plane") or PLANES:
                (directory := Path(root, plane)).mkdir()
                count = run(site, directory, plane, **options)
                print(f"{plane}: all {count} requests succeeded, and were counted once")


if __name__ == "__main__":
    main()
