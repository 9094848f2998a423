"""Under deploy/host.yml, a labelled container is never open, and Lictor's failures are short."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from containers.callers import Dialer, Pinger
from containers.example import (
    AGENT,
    EXTRA,
    PROXY,
    RETURN_SECONDS,
    SYNC,
    ExampleStory,
    has_proxy,
    proxy_processes,
    remove_extras,
)
from containers.labels import docker
from containers.projects import redis_image
from containers.stack import PROJECT
from containers.story import expect

NETWORK, REDIS = f"{PROJECT}-dialed", f"{PROJECT}-redis"
ADDRESS = "10.86.0.10"
STARTS, RESTARTS, NEW_NETWORKS = 20, 20, 10
RECOVERY_SECONDS = 2.0
HOLD_SECONDS = 5.0
READY = "python3", "-IS", "/usr/src/lictor/deploy/mesh-ready.py"


class NeverOpenStory(ExampleStory):
    """An unlabelled neighbor dials a labelled Redis every millisecond."""

    FILE = "deploy/host.yml"

    def play(self) -> None:
        """Lictor runs before any other container."""
        self.stack.keep_addresses()
        with self.steps("up --wait"):
            self.stack.up("--wait")
        self.start_in_new_networks()
        with dialed_network() as dialer:
            self.start_and_restart(dialer)
            self.kill_each_process(dialer)
            self.start_unlabelled(dialer)

    def start_in_new_networks(self) -> None:
        """Each bridge is a moment old."""
        attempts = 0
        with self.steps(f"{NEW_NETWORKS} starts, each in a new network"):
            for _ in range(NEW_NETWORKS):
                with dialed_network() as dialer:
                    start_redis("--label=lictor.mesh=tcp")
                    self.until_served()
                    attempts += dialer.expect_no_connection()
        self.steps.note(f"no connection in {attempts} attempts")

    def start_and_restart(self, dialer: Dialer) -> None:
        """The last Redis stays."""
        with self.steps(f"{STARTS} starts and {RESTARTS} restarts"):
            for number in range(STARTS):
                if number:
                    docker("rm", "--force", REDIS)
                start_redis("--label=lictor.mesh=tcp")
                self.until_served()
            for _ in range(RESTARTS):
                docker("restart", "--time=0", REDIS)
                self.until_served()
            attempts = dialer.expect_no_connection()
        self.steps.note(f"no connection in {attempts} attempts")

    def kill_each_process(self, dialer: Dialer) -> None:
        """A labelled caller measures what each death costs."""
        pinger = Pinger(NETWORK, ADDRESS)
        pinger.first("kept")
        # the engine must start the parent's container again, which Lictor cannot hurry
        limits = {"worker": RECOVERY_SECONDS, "main": RECOVERY_SECONDS, "parent": RETURN_SECONDS}
        pauses = {}
        for process in limits:
            with self.steps(f"the proxy's {process} process is killed"):
                pid, began = proxy_processes()[process], time.time()
                expect(pid > 1, f"the proxy has a {process} process")
                docker("exec", "--detach", PROXY, "sh", "-c", f"kill -KILL {pid}")
                pinger.first("kept", pinger.first("kept-failed", began))
                pauses[process] = pinger.longest_pause(began)
                dialer.expect_no_connection()
            self.steps.note(f"calls were served again after {pauses[process]:.2f} s")
        for container in (SYNC, AGENT):
            for command in ("kill", "stop"):
                with self.steps(f"{command} and start {container}: no connection ends"):
                    began = time.time()
                    docker(command, container)
                    pinger.first("kept", time.time() + 1)
                    docker("start", container)
                    self.until("the sync is ready", lambda: not docker("exec", SYNC, *READY))
                    pause = pinger.longest_pause(began)
                    expect(not pinger.times("kept-failed", began), "the connection has stayed")
                    expect(pause <= RECOVERY_SECONDS, f"new calls work; one took {pause:.2f} s")
                    dialer.expect_no_connection()
                self.steps.note(f"the longest pause of new calls was {pause:.2f} s")
        pinger.remove()
        expect(all(pauses[it] <= limits[it] for it in limits), f"within {limits}: {pauses}")

    def start_unlabelled(self, dialer: Dialer) -> None:
        """Time the hold on an unlabelled container, which the neighbor must reach."""
        with self.steps("an unlabelled container is reached"):
            docker("rm", "--force", REDIS)
            began = time.time()
            start_redis()
            waited = dialer.first("connected", began) - began
        self.steps.note(f"{waited:.2f} s after `docker run` began")
        with self.steps("also while the sync is paused"):
            docker("rm", "--force", REDIS)
            docker("pause", SYNC)
            try:
                began = time.time()
                start_redis()
                waited = dialer.first("connected", began) - began
            finally:
                docker("unpause", SYNC)
            expect(waited <= HOLD_SECONDS, f"within {HOLD_SECONDS} s, and not {waited:.2f} s")
        self.steps.note(f"{waited:.2f} s after the pause began")

    def until_served(self) -> None:
        """Wait until Redis listens, and the proxy has its network."""
        self.until("Redis", lambda: "PONG" in docker("exec", REDIS, "redis-cli", "ping"))
        self.until("the proxy", partial(has_proxy, REDIS), interval=0.1)


@contextmanager
def dialed_network() -> Iterator[Dialer]:
    """Create the network with its neighbor."""
    docker("network", "create", "--subnet=10.86.0.0/24", "--ip-range=10.86.0.128/25", NETWORK)
    try:
        yield Dialer(NETWORK, ADDRESS)
    finally:
        remove_extras()
        docker("network", "rm", NETWORK)


def start_redis(*flags: str) -> None:
    place = f"--name={REDIS}", f"--network={NETWORK}", f"--ip={ADDRESS}"
    docker("run", "--detach", f"--label={EXTRA}", *place, *flags, redis_image())
