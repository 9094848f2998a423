"""The demo's mesh tour: sidecars, intentions, load balancing and CA rotation.

Each step verifies its claim: a request that should be denied but succeeds fails the tour.
"""

from __future__ import annotations

import time
import urllib.error
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import msgspec

from lictor.plurals import counted
from lictor.process.errors import Failure
from lictor.runtime.system import SystemClock

from .cluster import free_ports
from .context import HEALTH_TIMEOUT, DemoContext
from .example_service import LOCAL_OPENER, SLOW, ExampleService
from .load import Request, Tally, load_for, loading, tally_of
from .narrator import say, show
from .plot import draw
from .topology import LOOPBACK

SIDECAR_TIMEOUT: Final = 60.0
FLOWS_TIMEOUT: Final = 30.0
"""Sidecars report observed flows every ten seconds."""
ASK_TIMEOUT: Final = 10.0
AFTERMATH: Final = 1.0

LOAD_SECONDS: Final = 2.5
LOAD_REQUESTS: Final = 45
"""The minimum sample size; a busy machine needs longer to reach it."""
ATTEMPTS: Final = 12
"""Measurements under one policy. peak_ewma remembers a stall of a fast replica for some 20 s."""
MOVED: Final = 0.5
"""The slow replica must get less than this fraction of its round-robin share; 0.1 is typical."""

POLICIES: Final = ("round_robin", "peak_ewma")


class MeshTour:
    """The steps, in order. ``measured`` has the requests under each policy, for a plot."""

    def __init__(self, context: DemoContext) -> None:
        self.context = context
        (self.web,) = context.instances("web")
        self.replicas = context.instances("api")
        self.measured: dict[str, Sequence[Request]] = {}

    def start(self) -> None:
        """Start the sidecars, which become ready during the next steps."""
        context = self.context
        say("Set their protocol to HTTP, and start a sidecar for each:")
        speak = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}
        context.run("config write", str(self.write(speak, "http.json")))
        for sidecar in context.cluster.sidecars.values():
            show(f"{context.program} {' '.join(sidecar.arguments)}")
        context.cluster.start_sidecars()

    def connect(self) -> None:
        """Send a request through the sidecars."""
        context = self.context
        context.title(
            "web calls api, and api calls db, through sidecars with mutual TLS",
            "Each service calls a local port. The sidecars discover and authenticate each other.",
        )
        # Not through web: its sidecar would eject a replica that fails for lack of db.
        context.wait_for(
            "every api to reach db",
            lambda: all("db-1" in self._ask(context.url(one)) for one in self.replicas),
            SIDECAR_TIMEOUT,
        )
        self.wait_for_replicas()
        self._curl(context.url(self.web))

    def wait_for_replicas(self) -> None:
        """Call web until each replica of api has responded. Raises Failure on a timeout."""
        missing = {one.identity for one in self.replicas}

        def all_responded() -> bool:
            missing.difference_update(self._ask(self.context.url(self.web)).split())
            return not missing

        self.context.wait_for("web to reach every api", all_responded, SIDECAR_TIMEOUT)

    def forbid(self) -> None:
        """Deny and allow traffic, and verify each change."""
        context = self.context
        context.title(
            "Intentions take effect immediately",
            "Every api instance denies web within a second, and allows it again just as fast.",
        )
        context.run("intention create", "-deny", "web", "api")
        self._until_web(reaches=False)
        context.run("intention check", "web", "api", negative=True)
        context.run("intention delete", "web", "api")
        self._until_web(reaches=True)

    def plan(self) -> None:
        """Preview what a draft intention would break."""
        context = self.context
        context.title(
            "Preview what an intention would break before you write it",
            "The draft allows only web to call db, but the sidecars have seen api call it.",
        )
        draft = {
            "Kind": "service-intentions",
            "Name": "db",
            "Sources": [{"Name": "web", "Action": "allow"}, {"Name": "*", "Action": "deny"}],
        }
        path = self.write(draft, "draft.json")
        context.wait_for("the sidecars to report their flows", self._has_flows, FLOWS_TIMEOUT)
        context.run("intention plan", str(path), negative=True)
        say("The exit code is 2, so a script would stop here. Nothing was written.")

    def balance(self) -> None:
        """Slow one replica, and compare the traffic shares under both policies."""
        context, slow = self.context, self.replicas[-1]
        context.title(
            f"{slow.identity} becomes slow, and load balancing avoids it",
            f"With round_robin every third request waits {SLOW} s for it; with peak_ewma few do.",
        )
        show(f"curl -X POST {context.url(slow)}/slow")
        slow.delay = SLOW
        for policy in POLICIES:
            entry = {
                "Kind": "service-resolver",
                "Name": "api",
                "LoadBalancer": {"Policy": policy},
            }
            context.run("config write", str(self.write(entry, f"{policy}.json")))
            self._measure(slow, policy)
        show(f"curl -X POST {context.url(slow)}/fast")
        slow.delay = 0.0

    def _measure(self, slow: ExampleService, policy: str) -> None:
        """Print the replicas' shares. Raises Failure unless they come to fit ``policy``."""
        url, low = self.context.url(self.web), MOVED / len(self.replicas)
        # Warm up, uncounted, while the new policy reaches the sidecar.
        load_for(url, 1.0)
        for _ in range(ATTEMPTS):
            self.measured[policy] = load_for(url, LOAD_SECONDS, min_requests=LOAD_REQUESTS)
            tally = self._tally(self.measured[policy])
            say(f"{policy:<12} {tally}")
            if policy == "round_robin":
                fits = min(tally.shares.values()) >= low
            else:
                fits = tally.shares[slow.identity] < low
            if fits and not tally.failed:
                return
            say(f"That is not what {policy} should give.")
        raise Failure(f"None of {ATTEMPTS} measurements under {policy} had the expected result.")

    def rotate(self) -> None:
        """Rotate the root certificate under load."""
        context = self.context
        context.title(
            "The root certificate is rotated without a failed request",
            "The old root cross-signs the new one, so both are trusted while certificates change.",
        )
        before, (port,) = self._active_root(), free_ports(1)
        url = f"http://{LOOPBACK}:{port}"
        with self.under_load():
            config = {"Provider": "consul", "Config": {"PrivateKeyBits": 384}}
            path = self.write(config, "ca.json")
            context.run("connect ca set-config", f"-config-file={path}")
            context.wait_for("the new root", lambda: self._active_root() != before, HEALTH_TIMEOUT)
            say("Sidecars renew their certificates within 30 s. A new service need not wait:")
            proxy = context.cluster.add_caller("report", f"api:{port}")
            show(f"{context.program} {' '.join(proxy.arguments)}")
            proxy.start()
            context.wait_for("it to reach api", lambda: "db-1" in self._ask(url), SIDECAR_TIMEOUT)
            self._curl(url)
            proxy.kill()

    def draw(self, path: Path) -> None:
        """Plot what :meth:`balance` measured."""
        draw(self.measured, [one.identity for one in self.replicas], path)
        say(f"Saved the latency plot to {path}.")

    @contextmanager
    def under_load(self) -> Iterator[None]:
        """Keep web under load during the block. Raises Failure if any request fails."""
        with loading(self.context.url(self.web), clients=2) as load:  # leaves CPU for the block
            yield
            # A failure may appear shortly after the change.
            time.sleep(AFTERMATH)
        tally = self._tally(load.requests)
        say(f"Meanwhile  {tally}")
        if tally.failed:
            raise Failure(f"{counted(tally.failed, 'request')} through the mesh failed.")

    def _tally(self, requests: Sequence[Request]) -> Tally:
        return tally_of(requests, [one.identity for one in self.replicas])

    def _curl(self, url: str) -> None:
        show(f"curl {url}/")
        for line in self._ask(url).splitlines():
            say(line)

    def _ask(self, url: str) -> str:
        """The response body, whatever its status, or the error if there is no response."""
        self.context.cluster.check()
        try:
            with LOCAL_OPENER.open(f"{url}/", timeout=ASK_TIMEOUT) as answer:
                return str(answer.read().decode())
        except urllib.error.HTTPError as refused:
            with refused:
                return str(refused.read().decode())
        except OSError as error:
            return str(error)

    def _until_web(self, *, reaches: bool) -> None:
        """Poll until web does or does not reach api, and print how long that took."""
        context, clock = self.context, SystemClock()
        began, answer = clock.now(), ""

        def everywhere() -> bool:
            """Check repeatedly, because each replica's sidecar is updated independently."""
            nonlocal answer
            for _ in self.replicas * 2:
                answer = self._ask(context.url(self.web))
                if ("hello from api" if reaches else "HTTP Error 403") not in answer:
                    return False
            return True

        show(f"curl {context.url(self.web)}/")
        what = "a response from api" if reaches else "web to be denied"
        context.wait_for(what, everywhere, HEALTH_TIMEOUT)
        for line in answer.splitlines():
            say(line)
        say(f"That took {clock.now() - began:.1f} s.")

    def write(self, content: object, name: str) -> Path:
        """Write a JSON file to the demo's directory, and print the equivalent command."""
        path = self.context.cluster.directory / name
        text = msgspec.json.encode(content).decode()
        show(f"echo '{text}' > {path}")
        path.write_text(text, encoding="utf-8")
        return path

    def _has_flows(self) -> bool:
        flows = self.context.client.get("/v1/lictor/flows", {"destination": "db"}).value()
        return bool(flows)

    def _active_root(self) -> str:
        return self.context.client.get("/v1/connect/ca/roots").decode(_Roots).active


class _Roots(msgspec.Struct, frozen=True):
    active: str = msgspec.field(name="ActiveRootID")
