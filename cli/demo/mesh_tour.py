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

from .context import HEALTH_TIMEOUT, DemoContext
from .example_service import LOCAL_OPENER, SLOW, ExampleService
from .load import Request, Tally, load_for, loading, tally_of
from .narrator import say, show
from .plot import draw

SIDECAR_TIMEOUT: Final = 60.0
FLOWS_TIMEOUT: Final = 30.0
"""Sidecars report observed flows every ten seconds."""
LEAF_TIMEOUT: Final = 60.0
"""Agents fetch leaf certificates from a new root within half a minute."""
ASK_TIMEOUT: Final = 10.0
AFTERMATH: Final = 1.0

LOAD_SECONDS: Final = 4.0
LOAD_REQUESTS: Final = 100
"""The minimum sample size; a busy machine needs longer to reach it."""
ATTEMPTS: Final = 3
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
        context.wait_for("a response from db", lambda: "db-1" in self._ask(), SIDECAR_TIMEOUT)
        show(f"curl {context.url(self.web)}/")
        for line in self._ask().splitlines():
            say(line)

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
        shares = {}
        for policy in POLICIES:
            entry = {
                "Kind": "service-resolver",
                "Name": "api",
                "LoadBalancer": {"Policy": policy},
            }
            context.run("config write", str(self.write(entry, f"{policy}.json")))
            for _ in range(ATTEMPTS):
                shares[policy] = self._share_of(slow, policy)
                if shares[policy] < MOVED * shares["round_robin"] or policy == "round_robin":
                    break
                say("Other load on this machine slows all instances; retrying.")
        show(f"curl -X POST {context.url(slow)}/fast")
        slow.delay = 0.0
        if shares["peak_ewma"] >= MOVED * shares["round_robin"]:
            raise Failure(f"The traffic did not move away from {slow.identity}: {shares}")

    def _share_of(self, slow: ExampleService, policy: str) -> float:
        """Measure the fraction of requests that ``slow`` receives."""
        url = self.context.url(self.web)
        # Warm up, uncounted, while the new policy reaches the sidecar.
        load_for(url, 1.0)
        self.measured[policy] = load_for(url, LOAD_SECONDS, min_requests=LOAD_REQUESTS)
        tally = self._tally(self.measured[policy])
        say(f"{policy:<12} {tally}")
        return tally.shares[slow.identity]

    def rotate(self) -> None:
        """Rotate the root certificate under load."""
        context = self.context
        context.title(
            "The root certificate is rotated without a failed request",
            "The old root cross-signs the new one, so both are trusted while certificates change.",
        )
        before = self._serial()
        with self.under_load():
            config = {"Provider": "consul", "Config": {"PrivateKeyBits": 384}}
            path = self.write(config, "ca.json")
            context.run("connect ca set-config", f"-config-file={path}")
            context.wait_for(
                "web's new certificate", lambda: self._serial() != before, LEAF_TIMEOUT
            )

    def draw(self, path: Path) -> None:
        """Plot what :meth:`balance` measured."""
        draw(self.measured, [one.identity for one in self.replicas], path)
        say(f"Saved the latency plot to {path}.")

    @contextmanager
    def under_load(self) -> Iterator[None]:
        """Keep web under load during the block. Raises Failure if any request fails."""
        with loading(self.context.url(self.web)) as load:
            yield
            # A failure may appear shortly after the change.
            time.sleep(AFTERMATH)
        tally = self._tally(load.requests)
        say(f"Meanwhile  {tally}")
        if tally.failed:
            raise Failure(f"{counted(tally.failed, 'request')} through the mesh failed.")

    def _tally(self, requests: Sequence[Request]) -> Tally:
        return tally_of(requests, [one.identity for one in self.replicas])

    def _ask(self) -> str:
        """The response body of web, even if it could not reach api."""
        self.context.cluster.check()
        try:
            with LOCAL_OPENER.open(f"{self.context.url(self.web)}/", timeout=ASK_TIMEOUT) as answer:
                return str(answer.read().decode())
        except urllib.error.HTTPError as refused:
            with refused:
                return str(refused.read().decode())

    def _until_web(self, *, reaches: bool) -> None:
        """Poll until web does or does not reach api, and print how long that took."""
        context, clock = self.context, SystemClock()
        began, answer = clock.now(), ""

        def everywhere() -> bool:
            """Check repeatedly, because each replica's sidecar is updated independently."""
            nonlocal answer
            for _ in self.replicas * 2:
                answer = self._ask()
                if ("hello from api" in answer) is not reaches:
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

    def _serial(self) -> str:
        """The serial number of web's leaf certificate."""
        leaf = self.context.client.get("/v1/agent/connect/ca/leaf/web").decode(_Leaf)
        return leaf.serial


class _Leaf(msgspec.Struct, frozen=True):
    serial: str = msgspec.field(name="SerialNumber")
